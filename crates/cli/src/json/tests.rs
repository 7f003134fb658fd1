//! Tests of the JSON line format.

use peerchannel::Refusal;

use super::*;

#[test]
fn a_line_is_one_json_object_with_the_names_of_the_contract() {
    let check = |line: Line, json: &str| assert_eq!(line.text(), json);
    check(Line::Online, r#"{"event":"online"}"#);
    check(
        Line::error(Some(Value::from("r")), "malformed", &"no\nway"),
        r#"{"event":"error","ref":"r","error":"malformed","reason":"malformed","detail":"no\nway"}"#,
    );
    check(
        Line::Published {
            reference: None,
            channel: "c".into(),
            epoch: 2,
            seq: 3,
            lane: "local",
            held: false,
            filtered: false,
        },
        r#"{"event":"published","channel":"c","epoch":2,"seq":3,"lane":"local"}"#,
    );
    check(
        Line::Direct { from: "ab".into(), name: String::new(), body: Body::new(b"\xff") },
        r#"{"event":"direct","from":"ab","name":"","payload_base64":"/w=="}"#,
    );
}

#[test]
fn a_refusal_has_a_word_for_scripts_and_a_sentence_for_people() {
    let refused = MeshEvent::Refused { node: None, address: None, reason: Refusal::BadCredential };
    let text = Line::from_event(refused, Epoch::new(1).unwrap()).unwrap().text();
    assert!(text.contains(r#""reason":"bad_credential","detail":"bad credential"#), "{text}");
}

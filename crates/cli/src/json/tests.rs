//! Tests of the JSON line format.

use peerchannel::Refusal;

use super::*;

#[test]
fn lines_serialize_with_documented_field_names() {
    let check = |line: Line, json: &str| assert_eq!(line.text(), json);
    check(Line::Online, r#"{"event":"online"}"#);
    check(
        Line::error(Some(Reference::new(&"r".into())), "malformed", &"no\nway"),
        r#"{"event":"error","ref":"r","error":"malformed","reason":"malformed","code":"malformed","detail":"no\nway"}"#,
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
fn refusal_has_reason_code_and_detail() {
    let refused = MeshEvent::Refused { node: None, address: None, reason: Refusal::BadCredential };
    let text = Line::from_event(refused, Epoch::new(1).unwrap()).unwrap().text();
    assert!(text.contains(r#""reason":"bad_credential","detail":"bad credential"#), "{text}");
}

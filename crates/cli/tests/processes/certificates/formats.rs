//! Tests that the command reads certificates, keys and CRLs in the formats that other tools write.

use super::workbench::{Workbench, remedy};
use crate::common::{ONLINE, Proc};

const EXPORT: &str = "openssl pkcs12 -export -in ann.pem -inkey ann.key -certfile issuers.pem";

/// Starts the seed node, which the other nodes dial.
fn hub(bench: &Workbench) -> Proc {
    bench.node("--ca root.pem --cert hub.pem --key hub.key", "none")
}

fn assert_admitted(bench: &Workbench, hub: &Proc, options: &str) {
    let node = bench.node(options, &format!("static:{}", hub.addr()));
    let id = node.id();
    hub.wait_from(0, "member_up", ONLINE, |event| event["node"] == id.as_str() && event["name"] == "ann");
}

#[test]
fn pkcs12_file_works_without_the_key_option() {
    let Some(bench) = Workbench::with_pki("pkcs12") else { return };
    let hub = hub(&bench);
    for (export, options) in [
        ("-passout file:pass", " --key-password-file pass"),
        ("-passout file:pass -legacy", " --key-password-file pass"),
        ("-passout file:pass -nomac", " --key-password-file pass"),
        ("-passout pass:", ""),
        ("-passout pass: -legacy", " --key-password-file pass"),
        ("-passout pass: -keypbe NONE -certpbe NONE", ""),
    ] {
        bench.sh(&format!("{EXPORT} {export} -out ann.p12"));
        assert_admitted(&bench, &hub, &format!("--ca root.pem --cert ann.p12{options}"));
    }
    bench.sh(&format!(
        "{EXPORT} -passout file:pass -out ann.p12
        openssl pkcs12 -export -nokeys -in root.pem -passout file:pass -out root.p12"
    ));
    assert_admitted(&bench, &hub, "--ca root.p12 --cert ann.p12 --key-password-file pass");
    assert!(bench.succeed("cert show ann.p12 --key-password-file pass").contains("CN=ann"));
}

#[test]
fn chains_and_keys_work_in_any_order_and_encoding() {
    let Some(bench) = Workbench::with_pki("chain order") else { return };
    let hub = hub(&bench);
    bench.sh("cat root.pem mid.pem ann.pem mid.pem > reversed.pem; cat mid.pem ann.key ann.pem > all.pem
        for name in root mid ann; do openssl x509 -in $name.pem -outform DER -out $name.der; done
        cat mid.der ann.der > chain.der; openssl pkey -in ann.key -outform DER -out key.der");
    assert_admitted(&bench, &hub, "--ca root.pem --cert reversed.pem --key ann.key");
    assert_admitted(&bench, &hub, "--ca root.pem --cert all.pem");
    assert_admitted(&bench, &hub, "--ca root.der --cert chain.der --key key.der");
    for how in ["", "-outform DER", "-v2 des3", "-v2 aes128 -v2prf hmacWithSHA1", "-scrypt -scrypt_N 16"] {
        bench.sh(&format!("openssl pkcs8 -topk8 {how} -in ann.key -passout file:pass -out locked"));
        assert_admitted(&bench, &hub, "--ca root.pem --cert chain.pem --key locked --key-password-file pass");
    }
    let [ca, cert, key, pass] = ["root.pem", "reversed.pem", "locked", "pass"].map(|name| bench.resave(name));
    for at in 0..ca.len() {
        let options = format!("--ca {} --cert {} --key {}", ca[at], cert[at], key[at]);
        assert_admitted(&bench, &hub, &format!("{options} --key-password-file {}", pass[at]));
    }
    // To OpenSSL, the byte order mark and the CR are part of the passphrase.
    bench.sh("openssl pkcs8 -topk8 -in ann.key -passout file:pass.bom -out locked");
    assert_admitted(&bench, &hub, "--ca root.pem --cert chain.pem --key locked --key-password-file pass.bom");
}

#[test]
fn missing_or_wrong_passphrase_is_reported() {
    let Some(bench) = Workbench::with_pki("passphrases") else { return };
    bench.sh(&format!(
        "{EXPORT} -passout file:pass -out new.p12; {EXPORT} -passout file:pass -legacy -out old.p12
        openssl pkcs8 -topk8 -in ann.key -passout file:pass -out locked; cat chain.pem locked > both.pem
        head -c 900 new.p12 > cut.p12"
    ));
    for files in ["new.p12", "old.p12", "both.pem", "chain.pem --key locked"] {
        let (options, file) = (format!("--ca root.pem --cert {files}"), files.rsplit(' ').next().unwrap());
        bench.refuse(&options, &[&format!("{file}: it is encrypted"), "--key-password-file"]);
        bench.refuse(
            &format!("{options} --key-password-file wrong"),
            &[&format!("{file}: the passphrase"), "is wrong"],
        );
        bench.refuse(&format!("{options} --key-password-file absent"), &["absent: cannot read it"]);
    }
    bench.refuse("--ca root.pem --cert cut.p12 --key-password-file pass", &["cut.p12", "damaged"]);
    bench.refuse(
        "--ca root.pem --cert chain.pem --key hub.key",
        &["hub.key", "does not match the certificate"],
    );
    bench.run("node m --json --resolver none --ca root.pem --cert chain.pem").expect(2, &["--key FILE"]);
    assert!(bench.succeed("cert show both.pem").contains("CN=ann"));
}

#[test]
fn error_for_unsupported_encryption_suggests_a_working_fix() {
    let Some(bench) = Workbench::with_pki("outdated encryption") else { return };
    let (hub, common) = (hub(&bench), "--ca root.pem --key-password-file pass");
    // These options replace the passphrase prompts.
    let answers = "-passin file:pass -passout file:same";
    bench.sh("cp pass same");
    for how in ["ec -aes256", "pkcs8 -topk8 -v1 PBE-SHA1-3DES"] {
        bench.sh(&format!("openssl {how} -in ann.key -passout file:pass -out KEY"));
        let ran = bench.refuse(&format!("{common} --cert chain.pem --key KEY"), &["encryption is outdated"]);
        bench.sh(&format!("{} {answers}", remedy(&ran)));
        assert_admitted(&bench, &hub, &format!("{common} --cert chain.pem --key NEW_KEY"));
    }
    bench.sh(&format!("{EXPORT} -legacy -certpbe PBE-SHA1-RC4-128 -passout file:pass -out FILE"));
    let ran = bench.refuse(&format!("{common} --cert FILE"), &["PKCS#12", "unsupported"]);
    bench.sh(&format!("{} {answers}", remedy(&ran)));
    assert_admitted(&bench, &hub, &format!("{common} --cert NEW_FILE"));
}

#[test]
fn changed_passphrase_is_reloaded() {
    let Some(bench) = Workbench::with_pki("reloading a passphrase") else { return };
    bench.sh(&format!("{EXPORT} -passout file:pass -out ann.p12"));
    let node = bench.node("--ca root.pem --cert ann.p12 --key-password-file pass", "none");
    node.addr();
    bench.sh(&format!("{EXPORT} -passout file:wrong -out next; mv next ann.p12"));
    node.wait_from(0, "certificates", ONLINE, |event| event.to_string().contains("passphrase"));
    let mark = node.mark();
    bench.sh("mv wrong pass");
    node.wait_from(mark, "certificates", ONLINE, |event| event["reloaded"] == true);
}

#[test]
fn error_for_unusable_certificate_suggests_a_working_fix() {
    let Some(bench) = Workbench::with_pki("unfit certificates") else { return };
    let hub = hub(&bench);
    bench.sh("cp root.pem CA_CERT; cp root.key CA_KEY");
    let mut cases = vec![
        ("issue ann root extendedKeyUsage=serverAuth", "lacks the usage clientAuth"),
        ("issue ann root keyUsage=keyAgreement", "lacks the usage digitalSignature"),
    ];
    let plain = "openssl x509 -req -in ann.csr -CA root.pem -CAkey root.key -out ann.pem";
    // OpenSSL 3.2 and later write version 1 only on request.
    let version_1 = "openssl req -x509v1 -in ann.csr -CA root.pem -CAkey root.key -out ann.pem";
    let version_1 = format!("{version_1} || {plain}");
    cases.push((&version_1, "version 1"));
    for (script, cause) in cases {
        bench.sh(&format!("{script}; cp ann.pem CERT; cp ann.key KEY"));
        let ran = bench.refuse("--ca root.pem --cert CERT --key ann.key", &["CERT: ", cause]);
        // A directory only warns of a missing usage.
        Proc::start("directory", bench.command(&format!("{SERVE} --cert CERT --key ann.key")))
            .wait_stderr(cause, ONLINE);
        bench.sh(&remedy(&ran).replace("NAME", "ann"));
        assert_admitted(&bench, &hub, "--ca root.pem --cert NEW_CERT --key ann.key");
    }
    bench.refuse("--ca root.pem --cert mid.pem --key mid.key", &["mid.pem", "CA:TRUE"]);
}

#[test]
fn error_for_version_1_crl_suggests_a_working_fix() {
    let Some(bench) = Workbench::with_pki("version 1 CRL") else { return };
    bench.sh(r"printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n' > CONFIG
        printf 'certificate=root.pem\nprivate_key=root.key\n' >> CONFIG
        touch index; openssl ca -config CONFIG -gencrl -crldays 1 -out v1.crl");
    let member = "--ca root.pem --cert chain.pem --key ann.key";
    let ran = bench.refuse(&format!("{member} --crl v1.crl"), &["v1.crl: the CRL is version 1"]);
    let setting = ran.stderr.split('`').nth(1).unwrap();
    bench.sh(&format!(
        "echo '{setting}' >> CONFIG; {}; openssl crl -in NEW_CRL -outform DER -out der.crl",
        remedy(&ran)
    ));
    let copies = bench.resave("NEW_CRL").join(" --crl ");
    assert_admitted(&bench, &hub(&bench), &format!("{member} --crl NEW_CRL --crl der.crl --crl {copies}"));
}

const SERVE: &str = "resolver serve --json --listen 127.0.0.1:0 --store memory --identity directory.key";

#[test]
fn directory_and_relay_accept_same_cert_formats_as_members() {
    let Some(bench) = Workbench::with_pki("formats of a directory") else { return };
    bench.sh(&format!("{EXPORT} -passout file:pass -out ann.p12; cat mid.pem ann.pem > reversed.pem"));
    let (certificate, key) = (&bench.resave("reversed.pem")[2], &bench.resave("ann.key")[2]);
    for options in [
        format!("--cert {certificate} --key {key} --relay-cert {certificate} --relay-key {key}"),
        "--cert ann.p12 --relay-cert ann.p12 --key-password-file pass".to_owned(),
    ] {
        let directory =
            Proc::start("directory", bench.command(&format!("{SERVE} --relay-listen 127.0.0.1:0 {options}")));
        let ready = directory.wait("listening", ONLINE).event;
        let named = ready["named"].as_str().unwrap();
        assert!(named.starts_with("service:ann@"), "{named}");
        let members = [(); 2].map(|()| bench.node("--ca root.pem --cert hub.pem --key hub.key", named));
        members[1].wait("member_up", ONLINE);

        directory.wait_stderr("to port ", ONLINE);
        let note = directory.stderr();
        let port = note.split("to port ").nth(1).unwrap().lines().next().unwrap();
        let shown = bench.sh(&format!("openssl s_client -connect 127.0.0.1:{port} < /dev/null | tr -d ' '"));
        assert!(shown.contains("0s:CN=ann") && shown.contains("1s:CN=mid"), "{shown}");
    }
}

#[test]
fn encrypted_key_of_a_websocket_listener_gets_advice_that_works() {
    let Some(bench) = Workbench::with_pki("an encrypted key for wss://") else { return };
    bench.sh("openssl pkcs8 -topk8 -in ann.key -passout file:pass -out locked.key");
    let chat = "chat m --open --resolver none --listen 127.0.0.1:0 --ws-listen 127.0.0.1:0 --ws-cert ann.pem";
    bench
        .run(&format!("{chat} --ws-key locked.key"))
        .expect(1, &["locked.key: it is encrypted", "openssl pkey"]);
    bench.sh("openssl pkey -in locked.key -passin file:pass -out copy.key");
    bench.succeed(&format!("{chat} --ws-key copy.key"));
}

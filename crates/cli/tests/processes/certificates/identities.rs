//! Tests of using Ed25519 keys from OpenSSH and OpenSSL as node identities.

use data_encoding::{BASE64, HEXLOWER};

use super::workbench::{Workbench, remedy};
use crate::common::{ONLINE, run};

/// Returns the node id of a base64 public key. Both OpenSSH and SPKI put the key last.
fn node_id(base64: &str) -> String {
    let bytes = BASE64.decode(base64.trim().as_bytes()).unwrap();
    HEXLOWER.encode(&bytes[bytes.len() - 32..])
}

#[test]
fn openssh_and_pkcs8_keys_can_be_used_as_identities() {
    let Some(bench) = Workbench::new("foreign identities") else { return };
    let ssh = node_id(&bench.sh("ssh-keygen -q -t ed25519 -N '' -f ssh; cut -d ' ' -f 2 ssh.pub"));
    let pkcs8 = node_id(&bench.sh("openssl genpkey -algorithm ed25519 -out pem
        openssl pkey -in pem -outform DER -out der; openssl pkey -in pem -pubout | grep -v KEY-"));
    for (file, id) in [("ssh", &ssh), ("pem", &pkcs8), ("der", &pkcs8)] {
        let before = std::fs::read(bench.0.path(file)).unwrap();
        assert_eq!(&bench.node(&format!("--open --identity {file}"), "none").id(), id);
        assert_eq!(std::fs::read(bench.0.path(file)).unwrap(), before);
    }
    for (file, id) in [("ssh", &ssh), ("pem", &pkcs8)] {
        for copy in bench.resave(file) {
            assert_eq!(bench.succeed(&format!("key show {copy}")).trim(), id);
        }
        bench.sh(&format!("chmod 644 {file}"));
        bench.run(&format!("key show {file}")).expect(1, &["chmod 600"]);
    }
}

#[test]
fn error_for_unusable_identity_key_names_the_cause() {
    let Some(bench) = Workbench::new("unusable identities") else { return };
    bench.sh("for kind in ed25519 ecdsa rsa; do ssh-keygen -q -t $kind -N '' -f $kind; done
        ssh-keygen -e -f ed25519.pub > rfc4716; head -n 4 ed25519 > cut
        openssl genpkey -algorithm x25519 -out x25519; openssl ecparam -name prime256v1 -genkey -out sec1
        openssl genpkey -algorithm ed25519 | openssl pkey -pubout -out spki
        openssl pkey -pubin -in spki -outform DER -out spki.der; chmod 644 *.pub spki");
    for (files, cause) in [
        ("ecdsa rsa x25519 sec1", "not Ed25519"),
        ("ed25519.pub ecdsa.pub rfc4716 spki spki.der", "only a public key"),
        ("cut", "damaged"),
    ] {
        for file in files.split(' ') {
            bench.run(&format!("key show {file}")).expect(1, &[file, cause]);
        }
    }
    bench.refuse("--open --identity rsa", &["not Ed25519", "peerchannel key new"]);
}

#[test]
fn error_for_encrypted_identity_suggests_a_working_fix() {
    let Some(bench) = Workbench::new("encrypted identities") else { return };
    let ssh = bench.sh("ssh-keygen -q -a 1 -t ed25519 -N secret -f 'my ssh'; cut -d ' ' -f 2 'my ssh.pub'");
    let pkcs8 = bench.sh("openssl genpkey -algorithm ed25519 -aes256 -pass pass:secret -out 'my pem'
        openssl pkey -in 'my pem' -passin pass:secret -pubout | grep -v KEY-");
    // The options answer the prompt.
    for (file, public, answer) in [("my ssh", ssh, "-P secret"), ("my pem", pkcs8, "-passin pass:secret")] {
        let show = |file: &str| {
            let mut command = bench.command("key show");
            command.arg(file);
            run(command, "", ONLINE)
        };
        let ran = show(file);
        ran.expect(1, &["encrypted"]);
        bench.sh(&format!("umask 022; {} {answer}", remedy(&ran)));
        assert_eq!(show(&format!("{file}.plain")).stdout.trim(), node_id(&public));
    }
}

//! Tests of the CA folder that `peerchannel cert` maintains. OpenSSL verifies the issued certificates.

use super::workbench::Workbench;

const VERIFY: &str = "openssl verify -x509_strict -crl_check_all -CAfile ca/ca.pem -CRLfile ca/crl.pem";

/// Issues and revokes certificates in the folder `ca`, and verifies the results with OpenSSL.
fn assert_strictly_valid(bench: &Workbench, options: &str) {
    for command in ["issue ca kept --dns kept.example", "issue ca plain", "issue ca gone", "revoke ca gone"] {
        bench.succeed(&format!("cert {command}{options}"));
    }
    bench.sh(&format!("{VERIFY} ca/ca.pem; {VERIFY} -purpose sslclient ca/kept.pem ca/plain.pem"));
    assert!(bench.sh(&format!("! {VERIFY} ca/gone.pem 2>&1")).contains("certificate revoked"));
}

#[test]
fn issued_certificates_pass_strict_verification() {
    let Some(bench) = Workbench::new("strict verification") else { return };
    bench.succeed("cert ca ca");
    bench.succeed("cert issue ca first");
    bench.sh(&format!("{VERIFY} ca/first.pem"));
    assert_strictly_valid(&bench, "");
}

#[test]
fn old_ca_folder_issues_strictly_valid_certificates() {
    let Some(bench) = Workbench::new("strict verification of a released CA") else { return };
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures/0.1.0/ca");
    bench.sh(&format!("cp -R {} ca", shlex::try_quote(released).unwrap()));
    assert_strictly_valid(&bench, "");
}

#[test]
fn ca_folder_accepts_encrypted_key_and_reencoded_files() {
    let Some(bench) = Workbench::with_pki("a foreign CA folder") else { return };
    bench.sh("mkdir ca; cp root.pem ca/ca.pem; touch ca/issued
        openssl pkcs8 -topk8 -in root.key -passout file:pass -out ca/ca.key");
    bench.run("cert issue ca ann").expect(1, &["ca.key: it is encrypted", "--key-password-file"]);
    assert_strictly_valid(&bench, " --key-password-file pass");
    for file in ["ca/ca.pem", "ca/ca.key", "ca/crl.pem", "ca/issued"] {
        bench.sh(&format!("mv {} {file}", bench.resave(file)[2]));
    }
    bench.succeed("cert revoke ca plain --key-password-file pass");
    assert_eq!(bench.succeed("cert show ca/crl.pem").matches("serial").count(), 2);
}

/// Checks that `cert issue` reads `ca.pem` through the handle that it locked. With mandatory locks, as on
/// Windows, a second handle could not read the file. The test simulates that by renaming the file while the
/// command waits for the lock.
#[cfg(target_os = "linux")]
#[test]
fn cert_issue_command_reads_the_ca_certificate_through_the_handle_it_locked() {
    use std::fs;

    use crate::common::{ONLINE, Proc, eventually};

    let Some(bench) = Workbench::new("the lock of a CA folder") else { return };
    bench.succeed("cert ca ca");
    let released = fs::File::open(bench.0.path("ca/ca.pem")).unwrap();
    released.lock().unwrap();
    let mut issue = Proc::start("issue", bench.command("cert issue ca ann"));
    issue.expect_text();
    let pid = format!(" {} ", issue.pid());
    eventually("the command waits for the lock", ONLINE, || {
        fs::read_to_string("/proc/locks")
            .unwrap()
            .lines()
            .any(|line| line.contains("->") && line.contains(&pid))
    });
    assert!(!bench.0.path("ca/ann.pem").exists());
    fs::rename(bench.0.path("ca/ca.pem"), bench.0.path("ca/moved.pem")).unwrap();
    released.unlock().unwrap();
    assert!(issue.wait_end(ONLINE).0.success(), "{}", issue.stderr());
}

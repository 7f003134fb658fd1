//! Tests that compare certificate revocation checks with `openssl verify -crl_check_all`, on a PKI that
//! OpenSSL generates.

use std::fs;
use std::process::{Command, Output};
use std::time::UNIX_EPOCH;

use peerchannel_security::{
    Authorities, CertificateError, CertificateHolder, Revocations, TrustStore, TrustUpdate,
};
use peerchannel_wire::{Epoch, NodeId};

const CA: &str = "basicConstraints=critical,CA:true\nkeyUsage=keyCertSign,cRLSign";
const MEMBER: &str = "basicConstraints=CA:false\ncrlDistributionPoints=URI:http://crl.invalid/a";

/// A test PKI in a temporary directory. The CA `root` issued `ann`, `bob` and the CA `mid`. `mid` issued `cy`
/// and the CA `low`. `low` issued `di`.
struct Pki(tempfile::TempDir);

impl Pki {
    fn new() -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        for (name, issuer) in [("root", "root"), ("other", "other"), ("mid", "root"), ("low", "mid")] {
            pki.issue(name, issuer, CA);
            pki.crl(&format!("{name}.crl"), name, 1, "", "");
        }
        for (name, issuer) in [("ann", "root"), ("bob", "root"), ("cy", "mid"), ("di", "low")] {
            pki.issue(name, issuer, MEMBER);
        }
        pki
    }

    fn issue(&self, name: &str, issuer: &str, extensions: &str) {
        self.write("ext", extensions);
        self.run(&format!("ecparam -name prime256v1 -genkey -out {name}.key"));
        self.run(&format!("req -new -key {name}.key -subj /CN={name} -out csr"));
        let signer = if name == issuer { "-signkey".to_owned() } else { format!("-CA {issuer} -CAkey") };
        self.run(&format!("x509 -req -in csr {signer} {issuer}.key -extfile ext -out {name}"));
    }

    /// Writes a CRL. `revoke` holds the arguments of `openssl ca -revoke`, if any.
    fn crl(&self, file: &str, issuer: &str, number: u8, revoke: &str, extensions: &str) {
        self.write("index", "");
        self.write("number", format!("{number:02x}\n"));
        let settings = "database=index\ncrlnumber=number\ndefault_md=sha256\ncrl_extensions=ext";
        self.write("config", format!("[test]\n{settings}\n[ext]\n{extensions}\n"));
        let ca = format!("ca -config config -name test -cert {issuer} -keyfile {issuer}.key");
        if !revoke.is_empty() {
            self.run(&format!("{ca} -revoke {revoke}"));
        }
        self.run(&format!("{ca} -gencrl -crldays 1 -crl_lastupdate 202001{number:02}000000Z -out {file}"));
    }

    fn openssl(&self, args: &str) -> Output {
        let output = Command::new("openssl").args(args.split(' ')).current_dir(&self.0).output();
        output.expect("these tests need OpenSSL 3")
    }

    fn run(&self, args: &str) -> Vec<u8> {
        let output = self.openssl(args);
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(file), content).unwrap();
    }

    fn cat(&self, files: &str) -> Vec<u8> {
        files.split(' ').flat_map(|file| fs::read(self.0.path().join(file)).unwrap()).collect()
    }

    fn load(&self, cas: &str, crls: &str) -> Result<Authorities, CertificateError> {
        Authorities::from_pem(&self.cat(cas))?.with_revocations(&self.cat(crls))
    }

    fn admits(&self, authorities: &Authorities, chain: &str) -> bool {
        let key = self.cat(&format!("{}.key", chain.split(' ').next().unwrap()));
        let holder = CertificateHolder::from_pem(&self.cat(chain), &key).unwrap();
        let node = NodeId::from_bytes([1; 32]);
        let shown = holder.delegate_directory(&node, Epoch::new(1).unwrap()).unwrap();
        authorities.check_directory(&node, &shown, UNIX_EPOCH.elapsed().unwrap()).is_ok()
    }

    #[track_caller]
    fn check(&self, cas: &str, crls: &str, chain: &str, admitted: bool) {
        for (file, parts) in [("cas", cas), ("crls", crls), ("chain", chain)] {
            self.write(file, self.cat(parts));
        }
        let theirs = self.openssl("verify -crl_check_all -CAfile cas -CRLfile crls -untrusted chain chain");
        assert_eq!(theirs.status.success(), admitted, "{theirs:?}");
        let ours = self.load(cas, crls).map(|authorities| self.admits(&authorities, chain));
        assert_eq!(ours == Ok(true), admitted, "{cas} / {crls} / {chain}: {ours:?}");
    }
}

fn scope(fields: &str) -> String {
    format!("issuingDistributionPoint=critical,@idp\n[idp]\nfullname=URI:http://crl.invalid/{fields}")
}

#[test]
#[ignore = "slow"]
fn revoked_ca_is_refused_wherever_it_is_configured() {
    let pki = Pki::new();
    pki.crl("no-mid", "root", 2, "mid", "");
    for (cas, chain) in [
        ("root", "cy mid"),
        ("root mid", "cy"),
        ("mid root", "cy mid"),
        ("root mid", "di low"),
        ("low mid root", "di"),
    ] {
        pki.check(cas, "root.crl mid.crl low.crl", chain, true);
        pki.check(cas, "no-mid mid.crl low.crl", chain, false);
        pki.check(cas, "no-mid mid.crl low.crl", "ann", true);
    }
    pki.crl("no-root", "root", 2, "root", "");
    pki.check("root", "no-root", "ann", false);
}

#[test]
fn crl_signed_by_an_untrusted_root_loads_only_with_that_roots_certificate() {
    let pki = Pki::new();
    pki.crl("no-mid", "root", 2, "mid", "");
    assert!(pki.load("mid", "no-mid mid.crl").is_err());
    assert!(!pki.admits(&pki.load("mid", "no-mid root").unwrap(), "cy"));
    let authorities = pki.load("mid", "root.crl root").unwrap();
    assert!(pki.admits(&authorities, "cy") && !pki.admits(&authorities, "ann"));
}

#[test]
fn certificate_outside_the_scope_of_all_crls_is_refused() {
    let pki = Pki::new();
    for (fields, covered) in
        [("a", true), ("b", false), ("a\nonlyuser=TRUE", true), ("a\nonlyCA=TRUE", false)]
    {
        pki.crl("scoped", "mid", 2, "", &scope(fields));
        pki.check("root mid", "root.crl scoped", "cy", covered);
        pki.crl("scoped", "mid", 2, "cy", &scope(fields));
        pki.check("root mid", "root.crl scoped", "cy", false);
    }
}

#[test]
#[ignore = "slow"]
fn loading_an_unsupported_crl_fails_with_the_reason() {
    let pki = Pki::new();
    for (extensions, why) in [
        ("2.5.29.27=critical,ASN1:INTEGER:1".to_owned(), "delta CRL"),
        (scope("a\nindirectCRL=TRUE"), "indirect CRL"),
        (scope("a\nonlysomereasons=keyCompromise"), "reason"),
        ("1.2.3.4=critical,ASN1:NULL".to_owned(), "critical extension"),
    ] {
        pki.crl("odd", "root", 2, "bob", &extensions);
        pki.check("root", "odd", "bob", false);
        let error = pki.load("root", "root.crl odd").unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn unverifiable_crl_fails_closed() {
    let pki = Pki::new();
    for issuer in ["root", "mid"] {
        let mut der = pki.run(&format!("crl -in {issuer}.crl -outform DER"));
        *der.last_mut().unwrap() ^= 1;
        pki.write("der", der);
        pki.run(&format!("crl -in der -inform DER -out {issuer}.bad"));
    }
    pki.check("root", "root.bad", "ann", false);
    pki.check("root", "other.crl", "ann", false);
    pki.check("root", "root.crl mid.bad", "cy mid", false);
    pki.check("root", "root.crl other.crl", "cy mid", false);
    assert!(pki.load("root", "root.crl root.bad").is_err());
}

#[test]
fn order_of_old_and_new_crls_does_not_matter() {
    let pki = Pki::new();
    pki.crl("old", "root", 2, "ann -crl_hold holdInstructionReject", "");
    pki.crl("new", "root", 3, "bob", "");
    pki.check("root", "old", "ann", false);
    for crls in ["old new", "new old"] {
        pki.check("root", crls, "bob", false);
        pki.check("root", crls, "ann", true);
    }
    pki.check("root new other", "other.crl", "bob", false);
}

#[test]
#[ignore = "slow"]
fn every_part_of_a_concatenated_file_is_read() {
    let pki = Pki::new();
    pki.crl("no-bob", "root", 2, "bob", "");
    let encodings: [fn(&str) -> Vec<u8>; 7] = [
        |text| format!("\u{feff}{text}").into(),
        |text| format!("\u{feff}Список\n{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        |text| text.replace('\n', "\r\n").into(),
        |text| text.replace('\n', " \n  ").into(),
        |text| text.trim_end().into(),
        |text| format!("0 s:CN=root\n--------\n{text}").into(),
    ];
    for encode in encodings {
        for (file, from) in [("ca", "root"), ("crl", "no-bob"), ("own", "ann"), ("own.key", "ann.key")] {
            pki.write(file, encode(&String::from_utf8(pki.cat(from)).unwrap()));
        }
        for (cas, crls) in [("ca other", "crl other.crl"), ("other ca", "other.crl crl")] {
            let authorities = pki.load(cas, crls).unwrap();
            assert!(pki.admits(&authorities, "own") && !pki.admits(&authorities, "bob"));
        }
    }
    for args in [
        "x509 -in root -out ca",
        "crl -in no-bob -out crl",
        "x509 -in ann -out own",
        "pkey -in ann.key -out own.key",
    ] {
        pki.run(&format!("{args} -outform DER"));
    }
    let authorities = pki.load("ca", "crl crl").unwrap();
    assert!(pki.admits(&authorities, "own") && !pki.admits(&authorities, "bob"));
    assert!(pki.load("root", "root.crl crl").is_err(), "DER after PEM");
}

#[test]
#[ignore = "slow"]
fn damaged_or_unknown_block_is_never_skipped() {
    let pki = Pki::new();
    let crl = String::from_utf8(pki.cat("root.crl")).unwrap();
    let mut damaged: Vec<String> = (1..crl.len() - 1).map(|end| crl[..end].to_owned()).collect();
    damaged.extend((1..crl.len() - 20).map(|start| crl[start..].to_owned()));
    damaged.extend([crl.replace("X509 CRL", "PKCS7"), crl.replace("-----", "—"), format!("#{crl}")]);
    damaged.push("\0".repeat(crl.len()));
    for text in damaged {
        pki.write("damaged", &text);
        for crls in ["root.crl damaged", "damaged root.crl"] {
            assert!(pki.load("root", crls).is_err(), "{crls}: {text}");
        }
    }
}

fn new_store(pki: &Pki, cas: &str) -> TrustStore {
    TrustStore::new("cas".into(), Authorities::from_pem(&pki.cat(cas)).unwrap())
}

fn update(store: &mut TrustStore, pki: &Pki, crls: &str) -> TrustUpdate {
    let files: Vec<_> =
        crls.split(' ').map(|file| (file.as_ref(), Revocations::read(&pki.cat(file)).unwrap())).collect();
    store.update(&files)
}

#[test]
fn error_names_the_crl_file_that_does_not_cover_own_certificate() {
    let pki = Pki::new();
    pki.crl("a", "mid", 2, "", &scope("a"));
    pki.crl("b", "mid", 3, "", &scope("b"));
    let mut store = new_store(&pki, "root");
    store.set_holder(&CertificateHolder::from_pem(&pki.cat("cy mid"), &pki.cat("cy.key")).unwrap());
    let errors = update(&mut store, &pki, "root.crl b").errors;
    assert!(matches!(&errors[..], [(path, CertificateError::CrlOutOfScope { .. })] if path.ends_with("b")));
    assert_eq!(update(&mut store, &pki, "root.crl b a").errors, []);
}

#[test]
fn removing_a_root_does_not_reinstate_the_ca_it_revoked() {
    let pki = Pki::new();
    pki.crl("no-mid", "root", 2, "mid", "");
    let mut store = new_store(&pki, "root mid");
    assert_eq!(update(&mut store, &pki, "no-mid mid.crl").errors, []);
    store.set_authorities(Authorities::from_pem(&pki.cat("mid")).unwrap());
    assert!(!pki.admits(&update(&mut store, &pki, "mid.crl").authorities, "cy"));
}

#[test]
fn older_crl_of_an_unconfigured_ca_does_not_undo_a_revocation() {
    let pki = Pki::new();
    pki.crl("no-cy", "mid", 2, "cy", "");
    let mut store = new_store(&pki, "root");
    for (crls, admitted, errors) in
        [("root.crl mid.crl", true, 0), ("root.crl no-cy", false, 0), ("root.crl mid.crl", false, 1)]
    {
        let update = update(&mut store, &pki, crls);
        assert_eq!((update.deferred.len(), update.errors.len()), (1, errors));
        assert_eq!(pki.admits(&update.authorities, "cy mid"), admitted);
    }
}

//! A test helper that provides a temporary folder, in which tests create files with `openssl` and
//! `ssh-keygen`.

use std::fs;
use std::process::Command;

use crate::common::{ONLINE, Place, Proc, Ran, command_of, peerchannel, run, skip};

/// Shell code that precedes each test script. It defines `issue NAME ISSUER EXTENSIONS`, which writes
/// `NAME.key` and `NAME.pem`.
const PRELUDE: &str = r#"umask 077
issue() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $1.key -subj /CN=$1 -out $1.csr
    if [ $1 = $2 ]; then by="-key $1.key"; else by="-CA $2.pem -CAkey $2.key"; fi
    printf "$3" | openssl x509 -req -in $1.csr $by -extfile - -out $1.pem
}
CA='basicConstraints=critical,CA:true\nkeyUsage=keyCertSign,cRLSign'
"#;

pub(super) struct Workbench(pub(super) Place);

impl Workbench {
    /// Creates an empty folder, or skips the test and returns `None` if a tool is missing.
    pub(super) fn new(test: &str) -> Option<Self> {
        let tools = "command -v ssh-keygen && openssl version | grep '^OpenSSL [3-9]'";
        if !Command::new("sh").args(["-c", tools]).output().unwrap().status.success() {
            skip(test, "OpenSSL 3 or ssh-keygen is missing");
            return None;
        }
        Some(Self(Place::open()))
    }

    /// Creates a folder with a test PKI. The CA `root` has issued the certificates `mid` and `hub`, and the
    /// intermediate CA `mid` has issued `ann`. The file `pass` holds a passphrase.
    pub(super) fn with_pki(test: &str) -> Option<Self> {
        let bench = Self::new(test)?;
        bench.sh(
            r#"issue root root "$CA"; issue mid root "$CA"; echo 'sésame ouvre' > pass; echo other > wrong
            issue hub root extendedKeyUsage=clientAuth; issue ann mid extendedKeyUsage=clientAuth
            cat ann.pem mid.pem > chain.pem; cat root.pem mid.pem > issuers.pem"#,
        );
        Some(bench)
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub(super) fn sh(&self, script: &str) -> String {
        let mut command = command_of("sh".as_ref(), ["-ec", &format!("{PRELUDE}{script}")]);
        command.current_dir(self.0.path(""));
        let ran = run(command, "", ONLINE);
        assert!(ran.status.success(), "{script}: {ran:?}");
        ran.stdout
    }

    /// Builds a command that runs in the folder. `args` is split at spaces.
    pub(super) fn command(&self, args: &str) -> Command {
        let mut command = peerchannel(args.split(' '));
        command.current_dir(self.0.path(""));
        command
    }

    pub(super) fn run(&self, args: &str) -> Ran {
        run(self.command(args), "", ONLINE)
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn succeed(&self, args: &str) -> String {
        let ran = self.run(args);
        ran.expect(0, &[]);
        ran.stdout
    }

    pub(super) fn node(&self, options: &str, resolver: &str) -> Proc {
        let args = format!("node m --json --listen 127.0.0.1:0 --resolver {resolver} {options}");
        Proc::start(options, self.command(&args))
    }

    /// Runs a node that must fail to start with all of `words` in its error.
    pub(super) fn refuse(&self, options: &str, words: &[&str]) -> Ran {
        let ran = self.run(&format!("node m --json --listen 127.0.0.1:0 --resolver none {options}"));
        ran.expect(1, words);
        ran
    }

    /// Copies a text file with the line endings and encodings that editors produce, and returns the names of
    /// the copies.
    pub(super) fn resave(&self, name: &str) -> [String; 4] {
        let text = fs::read_to_string(self.0.path(name)).unwrap();
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        [
            ("cr", text.replace('\n', "\r").into_bytes()),
            ("bom", windows.clone().into_bytes()),
            ("le", utf16(u16::to_le_bytes)),
            ("be", utf16(u16::to_be_bytes)),
        ]
        .map(|(form, bytes)| {
            let copy = format!("{name}.{form}");
            fs::write(self.0.secret(&copy, ""), bytes).unwrap();
            copy
        })
    }
}

/// Returns the last command that an error message suggests.
pub(super) fn remedy(ran: &Ran) -> &str {
    ran.stderr.rsplit('`').nth(1).unwrap()
}

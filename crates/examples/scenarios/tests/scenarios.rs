//! Runs each example as real processes on loopback, with the commands from `crates/examples/README.md`. Only
//! `peerchannel cert` is replaced, by the `authority` module.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use peerchannel::{CertificateFiles, Incoming, Mesh, Node};
use tempfile::TempDir;

const PASSWORD: &str = "violet anchor tundra pickle orbit lamp";

/// Timeout for every wait: five times the longest documented duration, which is the 15 s until a dead
/// worker's task is taken over.
const HANG: Duration = Duration::from_secs(75);

const README: &str = include_str!("../../README.md");

/// A resolver that leads to no member: port 9 is the discard port.
const NOBODY: &str = "static:127.0.0.1:9";

/// The working directory and resolver with which the README's commands run.
struct Place {
    folder: TempDir,
    /// The value of `RESOLVER`.
    near: String,
}

/// A running example with piped stdin and stdout.
struct Running {
    process: Child,
    typing: Option<ChildStdin>,
    screen: Receiver<String>,
}

impl Place {
    fn new(near: &str) -> Self {
        Self { folder: tempfile::tempdir().unwrap(), near: near.to_owned() }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Runs a command from the README as the member `name`. `run` is the part of the command after `--bin`.
    fn start(&self, run: &str, name: &str) -> Running {
        let said = |line: &&str| {
            let said = line.split_once("cargo run -p scenarios --bin ");
            said.and_then(|(_, said)| said.split('#').next()).is_some_and(|said| said.trim_end() == run)
        };
        let line = README.lines().find(said).unwrap_or_else(|| panic!("the README does not say {run:?}"));
        let (program, arguments) = run.split_once(" -- ").unwrap_or((run, ""));
        let path = Path::new(env!("CARGO_BIN_EXE_ticker"));
        let path = path.with_file_name(format!("{program}{}", std::env::consts::EXE_SUFFIX));
        let mut command = Command::new(path);
        command.args(arguments.replace("$NAME", name).split_whitespace()).current_dir(&self.folder);
        command.env("NAME", name).env("LISTEN", "127.0.0.1:0").env("RESOLVER", &self.near);
        command.env("PASSWORD", PASSWORD);
        if line.contains("unset PASSWORD;") {
            command.env_remove("PASSWORD");
        }
        if let Some((folder, _)) = line.strip_prefix("mkdir -p ").and_then(|rest| rest.split_once(" && ")) {
            std::fs::create_dir_all(self.file(&folder.replace("$NAME", name))).unwrap();
        }
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (show, screen) = channel();
        let output = BufReader::new(process.stdout.take().unwrap());
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| show.send(line)));
        Running { typing: process.stdin.take(), process, screen }
    }
}

impl Running {
    fn types(&mut self, line: &str) {
        writeln!(self.typing.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Waits for a line of output that contains `part`, skipping other lines, and returns it.
    fn sees(&self, part: &str) -> String {
        let (mut seen, began) = (Vec::new(), Instant::now());
        while let Ok(line) = self.screen.recv_timeout(HANG.saturating_sub(began.elapsed())) {
            if line.contains(part) {
                return line;
            }
            seen.push(line);
        }
        panic!("{part:?} did not come, but {seen:#?}");
    }

    /// Closes stdin, as Ctrl-D does, waits for a successful exit, and returns the remaining output.
    fn ends(&mut self) -> Vec<String> {
        self.typing = None;
        let mut printed = Vec::new();
        loop {
            match self.screen.recv_timeout(HANG) {
                Ok(line) => printed.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("it does not end, but printed {printed:#?}"),
            }
        }
        assert!(self.process.wait().unwrap().success());
        printed
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts a seed node, and returns it with an environment whose resolver points to it.
async fn host(mesh: &str) -> (Mesh, Place) {
    let host = Mesh::join(mesh).name("host").password(PASSWORD).listen("127.0.0.1:0".parse().unwrap());
    let host = host.resolver(NOBODY).await.unwrap();
    let place = Place::new(&format!("static:{}", host.local_address()));
    (host, place)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_logger_sends_what_it_read_offline_before_it_was_killed() {
    let mut place = Place::new(NOBODY);
    let mut offline = place.start("logger", "attic");
    offline.types("21.5");
    offline.sees("accepted 21.5");
    drop(offline);

    let (_host, online) = host("plant").await;
    place.near = online.near;
    let collector = place.start("logger -- collect", "collector");
    let mut sensor = place.start("logger", "attic");
    sensor.types("21.7");
    for value in ["21.5", "21.7"] {
        assert!(collector.sees("sensors/attic").ends_with(value));
    }
    assert_eq!(sensor.ends(), ["accepted 21.7"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_watcher_of_the_ticker_sees_the_latest_price_of_each() {
    let (_host, place) = host("market").await;
    let mut exchange = place.start("ticker", "exchange");
    for price in ["ACME 42.10", "INIT 7.00", "ACME 43.50"] {
        exchange.types(price);
    }
    exchange.ends();
    let mut watcher = place.start("ticker -- watch", "ann");
    let mut prices = [watcher.sees(" "), watcher.sees(" ")];
    prices.sort();
    assert_eq!(prices, ["ACME 43.50", "INIT 7.00"]);
    let mut exchange = place.start("ticker", "exchange");
    exchange.types("INIT 8.00");
    watcher.sees("INIT 8.00");
    watcher.ends();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_whiteboard_is_there_for_those_who_come_late_and_tells_who_is_at_it() {
    let (_host, place) = host("whiteboard").await;
    let (mut ann, bob) = (place.start("whiteboard", "ann"), place.start("whiteboard", "bob"));
    bob.sees("[ann is here]");
    ann.types("plan: buy paint");
    bob.sees("plan: buy paint (ann)");
    ann.types("looking for a brush");
    bob.sees("[ann: looking for a brush]");
    place.start("whiteboard", "eve").sees("plan: buy paint (ann)");
    ann.ends();
    bob.sees("[ann left]");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_picture_that_one_drops_is_in_the_folder_of_the_other() {
    let (_host, place) = host("pictures").await;
    let run = |name| place.start("pictures -- album-$NAME", name);
    let (mut ann, others) = (run("ann"), [run("bob"), run("eve")]);
    let pixels: Vec<u8> = (0..1_000_000_u32).map(|pixel| pixel.to_le_bytes()[1]).collect();
    std::fs::write(place.file("cat.png"), &pixels).unwrap();
    ann.types("cat.png");
    for other in others {
        let received = other.sees("cat.png");
        assert!(std::fs::read(place.file(&received)).unwrap() == pixels);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_farm_finishes_the_picture_though_a_machine_dies() {
    let (host, place) = host("studio").await;
    let mut events = host.events();
    let mut machines = ["ann", "bob"].map(|name| place.start("farm", name));
    // Wait for both workers: one that joins after the first attempt began would not learn of the attempt.
    while host.size().await.unwrap().members < 3 {
        tokio::time::timeout(HANG, events.next()).await.unwrap();
    }
    let mut customer = place.start("farm -- render", "customer");
    // The middle row takes longest, so its worker can be killed before it finishes.
    const MIDDLE: &str = "row 12, attempt 1";
    let begun = Instant::now();
    let begins = |machine: &Running| machine.screen.try_iter().any(|line| line == MIDDLE);
    let doomed = loop {
        match machines.iter().position(begins) {
            Some(doomed) => break doomed,
            None => assert!(begun.elapsed() < HANG, "nobody begins"),
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    // Let the claim reach the other members.
    tokio::time::sleep(Duration::from_millis(50)).await;
    machines[doomed].process.kill().unwrap();
    let last = machines[doomed].screen.iter().last().unwrap_or(MIDDLE.to_owned());
    machines[1 - doomed].sees(&last.replace("attempt 1", "attempt 2"));
    let picture = customer.ends();
    assert_eq!(picture.len(), 24);
    assert!(picture[12].contains("####") && picture[0].trim().len() < 40, "{picture:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_of_the_pool_take_part() {
    let (_host, place) = host("pool").await;
    let (mut ann, _bob) = (place.start("pool", "ann"), place.start("pool", "bob"));
    // Each worker runs one task at a time, so bob gets tasks while ann is busy.
    const PRIME: u64 = 15_485_863;
    let product = PRIME * PRIME;
    let (mut anns, mut bobs) = (false, false);
    while !(anns && bobs) {
        (0..4).for_each(|_| ann.types(&product.to_string()));
        for _ in 0..4 {
            let answer = ann.sees(&format!("{product} = {PRIME} x {PRIME}, says "));
            anns |= answer.ends_with("ann");
            bobs |= answer.ends_with("bob");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn players_talk_and_see_each_other_move_and_win() {
    let (_host, place) = host("arena").await;
    let (mut ann, bob) = (place.start("game", "ann"), place.start("game", "bob"));
    bob.sees("ann is at 0 0");
    ann.types("ready?");
    bob.sees("ann: ready?");
    ann.types("d");
    bob.sees("ann is at 1 0");
    ann.types("d");
    ann.types("s");
    ann.sees("you found the star!");
    bob.sees("ann found the star! The next is at 17 7");
    place.start("game", "eve").sees("The next is at 17 7");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_council_knows_its_members_by_their_certificates_and_expels_who_is_revoked() {
    let mut place = Place::new(NOBODY);
    let folder = place.file("council-ca");
    let authority = authority::Authority::new(&folder);
    for (number, name) in [(1, "host"), (2, "ann"), (3, "bob")] {
        authority.issue(number, name);
    }
    let file = |name: &str| folder.join(name);
    let files = CertificateFiles::new(file("ca.pem"), file("host.pem"), file("host.key"));
    let host = Mesh::join("council").certificate(files.revocations(file("crl.pem")));
    let host = host.listen("127.0.0.1:0".parse().unwrap()).resolver(NOBODY).await.unwrap();
    place.near = format!("static:{}", host.local_address());
    let run = |name| place.start("council -- council-ca $NAME", name);
    let (ann, mut bob) = (run("ann"), run("bob"));
    ann.sees("[bob is here]");
    bob.types("I am bob");
    ann.sees("bob: I am bob");
    authority.revoke(&[3]);
    ann.sees("[bob is expelled");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_find_each_other_in_the_phone_book() {
    let place = Place::new(NOBODY);
    let mut ann = place.start("phonebook -- book", "ann");
    let entries = || {
        std::fs::read_dir(place.file("book"))
            .unwrap()
            .flatten()
            .flat_map(|mesh| std::fs::read_dir(mesh.path()).unwrap())
            .count()
    };
    let until = Instant::now() + HANG;
    while entries() == 0 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(10));
    }
    let mut bob = place.start("phonebook -- book", "bob");
    ann.types("is anybody here?");
    bob.sees("ann: is anybody here?");
    ann.ends();
    bob.ends();
    assert_eq!(entries(), 0, "who leaves takes its number back");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doorman_admits_whom_the_list_has() {
    let mut place = Place::new(NOBODY);
    let [ann, eve] = ["ann", "eve"].map(|name| place.start("doorman -- $NAME.key", name));
    let [(ann_id, ann_at), (_, eve_at)] = [&ann, &eve].map(|guest| {
        let line = guest.sees(" at ");
        let (id, at) = line.split_once(" at ").unwrap();
        (id.to_owned(), at.to_owned())
    });
    std::fs::write(place.file("guests.txt"), &ann_id).unwrap();
    place.near = format!("static:{ann_at},{eve_at}");
    let door = place.start("doorman -- $NAME.key guests.txt", "door");
    door.sees(&format!("welcome {ann_id}"));
    place.near = format!("static:{eve_at}");
    let door = place.start("doorman -- $NAME.key guests.txt", "other");
    door.sees(&format!("{eve_at}: declined by the application"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_process_is_in_many_rooms() {
    let node = Node::options().listen("127.0.0.1:0".parse().unwrap()).start().await.unwrap();
    let join = |room| node.join(room).name("host").password(PASSWORD).resolver(NOBODY);
    let (kitchen, garden) = (join("kitchen").await.unwrap(), join("garden").await.unwrap());
    let mut heard = garden.channel("chat").subscribe();
    let place = Place::new(&format!("static:{}", node.local_address()));
    let mut ann = place.start("rooms -- kitchen garden", "ann");
    kitchen.channel("chat").publish("the tea is ready").await.unwrap();
    ann.sees("[kitchen] host: the tea is ready");
    ann.types("garden: where are you?");
    let item = tokio::time::timeout(HANG, heard.next()).await.unwrap().unwrap();
    assert_eq!(item.to_string(), "ann: where are you?");
    assert!(matches!(item, Incoming::Message(_)));
}

/// Counts the lines of code in a file, excluding blank lines and comments.
fn lines(path: &Path) -> usize {
    let text = std::fs::read_to_string(path).unwrap();
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[test]
fn the_readme_tells_how_long_each_program_is() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/bin");
    let mut programs: Vec<_> = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    programs.sort();
    for path in programs {
        let name = path.file_stem().unwrap().to_str().unwrap();
        let row = README.lines().find(|line| line.starts_with(&format!("| [`{name}`]"))).unwrap_or_default();
        assert!(row.ends_with(&format!("| {} |", lines(&path))), "{name} has {} lines: {row}", lines(&path));
        assert!(README.contains(&format!("--bin {name}")), "how is {name} run?");
    }
}

/// A minimal certificate authority that stands in for `peerchannel cert`.
mod authority {
    use std::fs::write;
    use std::path::{Path, PathBuf};
    use std::time::{Duration, SystemTime};

    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
        KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
    };

    pub(super) struct Authority {
        folder: PathBuf,
        issuer: CertifiedIssuer<'static, KeyPair>,
    }

    impl Authority {
        pub(super) fn new(folder: &Path) -> Self {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "council");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
            std::fs::create_dir(folder).unwrap();
            write(folder.join("ca.pem"), issuer.pem()).unwrap();
            let authority = Self { folder: folder.to_owned(), issuer };
            authority.revoke(&[]);
            authority
        }

        pub(super) fn issue(&self, number: u64, name: &str) {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.serial_number = Some(SerialNumber::from(number));
            let key = KeyPair::generate().unwrap();
            let certificate = params.signed_by(&key, &self.issuer).unwrap();
            write(self.folder.join(format!("{name}.pem")), certificate.pem()).unwrap();
            write(self.folder.join(format!("{name}.key")), key.serialize_pem()).unwrap();
        }

        pub(super) fn revoke(&self, numbers: &[u64]) {
            let now = SystemTime::now();
            let revoked = |number: &u64| RevokedCertParams {
                serial_number: SerialNumber::from(*number),
                revocation_time: now.into(),
                reason_code: None,
                invalidity_date: None,
            };
            let list = CertificateRevocationListParams {
                this_update: now.into(),
                next_update: (now + Duration::from_secs(24 * 3600)).into(),
                crl_number: SerialNumber::from(1 + numbers.len() as u64),
                issuing_distribution_point: None,
                revoked_certs: numbers.iter().map(revoked).collect(),
                key_identifier_method: KeyIdMethod::Sha256,
            };
            write(self.folder.join("crl.pem"), list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        }
    }
}

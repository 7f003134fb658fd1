//! End-to-end tests of file transfer with `send-file` and `receive-files`.

#[cfg(unix)]
mod folders;
#[cfg(unix)]
mod permissions;
#[cfg(unix)]
mod refusals;
#[cfg(unix)]
mod replace;

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::{ONLINE, Place, Proc, peerchannel, run, run_to_timeout, timing};

/// Size of the test file, in MiB. It is large enough that buffering the file would show in memory use, and
/// that a test can kill a process during the transfer.
const FILE_MIB: usize = 96;

/// Maximum heap and stack memory of a process that sends or receives a file of any size.
///
/// The documented limit of 64 MiB is higher because it includes the executable. In a debug build the
/// executable's resident pages take 44 MiB or more, depending on the page cache.
const MEMORY_MAX: u64 = 20 << 20;

/// Size of a piece, the unit in which a file is fetched.
const PIECE: usize = 256 << 10;

/// Time limit for a transfer between debug builds on a busy machine.
const TRANSFER_LIMIT: Duration = Duration::from_secs(20);

fn at(place: &Place, address: &str, args: &[&str]) -> Command {
    let mut command = peerchannel(args);
    command.args(["--listen", "127.0.0.1:0", "--resolver", &format!("static:{address}")]);
    command.arg(place.credential());
    command
}

/// Starts the first node of an open mesh. The mesh has no password, because key derivation would take more
/// memory than a transfer does.
///
/// Discovery is disabled, because it would find the nodes and files of other tests on this machine.
fn open_seed() -> Proc {
    let node =
        ["node", "m", "--json", "--open", "--listen", "127.0.0.1:0", "--resolver", "static:127.0.0.1:9"];
    Proc::start("first", peerchannel(node))
}

/// Starts a command with text output that joins the open mesh at `address`.
fn at_open(name: &str, address: &str, args: &[&str]) -> Proc {
    let mut command = peerchannel(args);
    command.args(["--open", "--listen", "127.0.0.1:0", "--resolver", &format!("static:{address}")]);
    let mut process = Proc::start_unread(name, command);
    process.expect_text();
    process
}

fn folder(place: &Place, name: &str) -> String {
    let path = place.path(name);
    fs::create_dir(&path).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Starts a process that receives one file into `dir`.
fn take(address: &str, name: &str, dir: &str) -> Proc {
    at_open(name, address, &["receive-files", "m", "--dir", dir, "--count", "1", "--name", name])
}

/// Starts a process that offers `file` until `count` members have it.
fn start_sender(address: &str, file: &Path, count: &str) -> Proc {
    at_open("sender", address, &["send-file", "m", file.to_str().unwrap(), "--count", count])
}

/// Writes a file without zero bytes, so that the holes in a partial download are recognizable.
fn film(place: &Place, size: usize) -> (PathBuf, Vec<u8>) {
    let period: Vec<u8> = (0..251).map(|n| (n * 7 % 251 + 1) as u8).collect();
    let (path, mut content) = (place.path("film.bin"), period.repeat(size.div_ceil(period.len())));
    content.truncate(size);
    fs::write(&path, &content).unwrap();
    (path, content)
}

fn wait_until(what: &str, there: impl Fn() -> bool) {
    let begun = Instant::now();
    while !there() {
        assert!(begun.elapsed() < TRANSFER_LIMIT * 5, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Returns the partial download in `folder`, if any.
fn part(folder: &str) -> Option<PathBuf> {
    let mut files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.find(|path| path.extension().is_some_and(|extension| extension == "part"))
}

/// Counts the pieces present in a partial download. They arrive in any order.
fn pieces(path: &Path, size: usize) -> usize {
    let mut file = File::open(path).unwrap();
    let came = |at: &usize| {
        let mut byte = [0];
        file.seek(SeekFrom::Start(*at as u64)).unwrap();
        // The read returns nothing until the file has been extended to its size.
        let _ = file.read(&mut byte).unwrap();
        byte[0] != 0
    };
    (0..size).step_by(PIECE).filter(came).count()
}

#[test]
fn download_resumes_after_receiver_is_killed() {
    let place = Place::open();
    let first = open_seed();
    let address = first.addr();
    let (file, content) = film(&place, FILE_MIB << 20);
    let there = folder(&place, "there");
    let bob = take(&address, "bob", &there);
    let sender = start_sender(&address, &file, "1");
    // Kill the sender after part of the file has arrived, and bob after he has saved his progress.
    wait_until("the file's beginning", || part(&there).is_some());
    let part = part(&there).unwrap();
    wait_until("an eighth of the file", || pieces(&part, content.len()) >= FILE_MIB / 2);
    sender.crash();
    let kept = fs::read(&part).unwrap();
    let notes = part.with_extension("notes");
    // The first `.notes` file may be stale, if it was being written when the sender died.
    for _ in 0..2 {
        let _ = fs::remove_file(&notes);
        wait_until("notes", || notes.exists());
    }
    bob.crash();

    let (here, missing): (Vec<usize>, Vec<usize>) =
        (0..content.len()).step_by(PIECE).partition(|at| kept[*at] != 0);
    assert!(!here.is_empty() && !missing.is_empty());
    let mut sender = start_sender(&address, &file, "1");
    sender.wait_stderr("offering film.bin", TRANSFER_LIMIT);
    // Corrupt the sender's copy of the pieces that bob has, so he succeeds only if he requests just the
    // missing ones.
    let damaged = File::options().write(true).open(&file).unwrap();
    for at in here {
        (&damaged).seek(SeekFrom::Start(at as u64)).unwrap();
        (&damaged).write_all(&[0; PIECE]).unwrap();
    }
    let mut bob = take(&address, "bob", &there);
    assert!(bob.wait_end(TRANSFER_LIMIT).0.success(), "{}", bob.stderr());
    assert!(fs::read(Path::new(&there).join("film.bin")).unwrap() == content);
    assert!(sender.wait_end(TRANSFER_LIMIT).0.success(), "{}", sender.stderr());
}

#[test]
fn send_file_reaches_a_named_member_if_its_arguments_are_valid() {
    let place = Place::open();
    let first = place.node("first", &[]);
    let address = first.addr();
    let letter = place.secret("letter.txt", "only for bob");
    let letter = letter.to_str().unwrap();
    let dir = folder(&place, "bob");
    let args = ["receive-files", "m", "--dir", &dir, "--count", "1", "--name", "bob"];
    let take = at(&place, &address, &args);
    let taking = std::thread::spawn(move || run(take, "", TRANSFER_LIMIT));
    run(at(&place, &address, &["send-file", "m", letter, "--to", "bob"]), "", TRANSFER_LIMIT)
        .expect(0, &["bob has it"]);
    let taken = taking.join().unwrap();
    taken.expect(0, &["letter.txt (12 B)"]);
    assert_eq!(fs::read_to_string(taken.stdout.trim()).unwrap(), "only for bob");

    let nobody = || at(&place, &address, &["send-file", "m", letter]);
    run_to_timeout(nobody, "", &["not delivered within TIMEOUT: 0 of 1 members have it"]);
    run(at(&place, &address, &["send-file", "m", "/nowhere"]), "", ONLINE)
        .expect(1, &["/nowhere: there is no"]);
    let no_folder = at(&place, &address, &["receive-files", "m", "--dir", letter]);
    run(no_folder, "", ONLINE).expect(1, &["letter.txt: not a folder"]);
    let below_a_file = at(&place, &address, &["receive-files", "m", "--dir", &format!("{letter}/inbox")]);
    run(below_a_file, "", ONLINE).expect(1, &["inbox: cannot create it"]);
    let size = at(&place, &address, &["receive-files", "m", "--dir", &dir, "--max-size", "big"]);
    run(size, "", ONLINE).expect(2, &["500MB"]);
}

#[cfg(unix)]
#[test]
fn receiver_exits_1_after_storage_error() {
    let place = Place::open();
    let first = open_seed();
    let dir = folder(&place, "inbox");
    let mut bob = at_open("bob", &first.addr(), &["receive-files", "m", "--dir", &dir]);
    first.wait("online", ONLINE);
    fs::remove_dir(&dir).unwrap();
    let _sender = start_sender(&first.addr(), &film(&place, 10).0, "1");
    bob.wait_stderr("film.bin is declined", TRANSFER_LIMIT);
    bob.signal("TERM");
    assert_eq!(bob.wait_end(TRANSFER_LIMIT).0.code(), Some(1), "{}", bob.stderr());
}

mod full {
    use super::*;

    /// Checks that a transfer's memory use is bounded. Set `PEERCHANNEL_FILE_MIB=1024` to use the file size
    /// cited in docs/reference/feature-guarantees.md.
    #[test]
    fn memory_does_not_grow_with_file_size() {
        let size = std::env::var("PEERCHANNEL_FILE_MIB").map_or(FILE_MIB, |text| text.parse().unwrap());
        let place = Place::open();
        let first = open_seed();
        let address = first.addr();
        let (file, content) = film(&place, size << 20);
        let folders = [folder(&place, "here"), folder(&place, "there")];
        let mut takers = [take(&address, "ann", &folders[0]), take(&address, "bob", &folders[1])];
        let mut sender = start_sender(&address, &file, "2");
        let promised = TRANSFER_LIMIT * u32::try_from(size.div_ceil(FILE_MIB)).unwrap();
        let mut memory = [0; 3];
        // Sample while the processes run: the kernel keeps no memory figures after exit.
        while let Some(now) = sender.data_memory() {
            assert!(sender.started.elapsed() < promised * 5, "{}", sender.stderr());
            memory[0] = now.max(memory[0]);
            for (max, taker) in memory[1..].iter_mut().zip(&takers) {
                *max = taker.data_memory().unwrap_or(0).max(*max);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let took = sender.started.elapsed();
        assert!(sender.wait_end(TRANSFER_LIMIT).0.success(), "{}", sender.stderr());
        for said in ["offering film.bin", "ann has it", "bob has it"] {
            sender.wait_stderr(said, TRANSFER_LIMIT);
        }
        for (taker, folder) in takers.iter_mut().zip(&folders) {
            assert!(taker.wait_end(TRANSFER_LIMIT).0.success(), "{}", taker.stderr());
            assert!(fs::read(Path::new(folder).join("film.bin")).unwrap() == content);
        }
        timing(&format!("{size} MiB to two processes"), promised, took);
        let [sent, taken @ ..] = memory.map(|bytes| bytes >> 20);
        println!(
            "a file of {size} MiB in {took:.1?}; memory at most: sender {sent} MiB, receivers {taken:?}"
        );
        assert!(memory.iter().all(|bytes| *bytes <= MEMORY_MAX), "{memory:?}");
    }
}

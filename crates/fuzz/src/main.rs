//! A command that converts fuzz corpora between the repository's files and libFuzzer's folders, and runs
//! single inputs. `cargo xtask fuzz` uses it for the conversion in both directions.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};

use peerchannel_fuzz::Target;

const USAGE: &str = "\
usage: peerchannel-fuzz COMMAND

  list                   the targets, a line each: name, longest input, what is fuzzed
  unpack TARGET FOLDER   writes the known inputs into a folder, a file each
  keep TARGET FOLDER     keeps the inputs of a folder in crates/fuzz/corpora, the shortest first
  run TARGET FILE...     runs inputs, as to see why one fails
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["list"] => {
            for Target { name, about, length_max, .. } in Target::ALL {
                println!("{name}\t{length_max}\t{about}");
            }
            Ok(())
        }
        ["unpack", name, folder] => target(name).and_then(|target| unpack(target, Path::new(folder))),
        ["keep", name, folder] => target(name).and_then(|target| keep(target, Path::new(folder))),
        ["run", name, files @ ..] if !files.is_empty() => target(name).and_then(|target| {
            for file in files {
                println!("{file}");
                (target.run)(&fs::read(file)?);
            }
            Ok(())
        }),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peerchannel-fuzz: {error}");
            ExitCode::FAILURE
        }
    }
}

fn target(name: &str) -> Result<&'static Target, Box<dyn Error>> {
    Target::named(name)
        .ok_or_else(|| format!("{name} is no target: `peerchannel-fuzz list` names them").into())
}

fn unpack(target: &Target, folder: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(folder)?;
    for (number, input) in target.known()?.iter().enumerate() {
        fs::write(folder.join(format!("known-{number:04}")), input)?;
    }
    Ok(())
}

fn keep(target: &Target, folder: &Path) -> Result<(), Box<dyn Error>> {
    let files: io::Result<Vec<_>> = fs::read_dir(folder)?.collect();
    let inputs: io::Result<Vec<_>> = files?.iter().map(|file| fs::read(file.path())).collect();
    println!("{}: {} inputs kept", target.name, target.keep(inputs?)?);
    Ok(())
}

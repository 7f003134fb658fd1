//! Helpers that start the benchmark's child processes and measure their memory.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Child, Command, Stdio};

use crate::Result;

/// A server, which is killed when this is dropped.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: String,
}

impl Server {
    /// Starts a server and reads its address from the end of the first output line that contains `marker`.
    pub(crate) fn start(command: &mut Command, marker: &str) -> Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        let child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn();
        // The command holds the pipe open until its handles are replaced.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = child.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
        let mut server = Self { child, address: String::new() };
        let mut output = BufReader::new(reader);
        let line = output.by_ref().lines().map_while(Result::ok).find(|line| line.contains(marker));
        server.address =
            line.ok_or("the server did not start")?.rsplit(' ').next().unwrap_or_default().to_owned();
        std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
        Ok(server)
    }

    pub(crate) fn peak_mib(&self) -> Result<f64> {
        peak_mib(self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a command that re-executes this program as the server or client that `arguments` selects.
pub(crate) fn role(arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("role").args(arguments);
    Ok(command)
}

/// Re-executes this program as the child process that `arguments` selects, and returns the numbers that the
/// child prints.
pub(crate) fn figures<const N: usize>(arguments: &[&str]) -> Result<[f64; N]> {
    let output = role(arguments)?.stderr(Stdio::inherit()).output()?;
    let numbers = String::from_utf8(output.stdout)?
        .split_whitespace()
        .map(str::parse)
        .collect::<Result<Vec<f64>, _>>()?;
    let figures = numbers.try_into().ok().filter(|_| output.status.success());
    Ok(figures.ok_or_else(|| format!("{arguments:?} failed"))?)
}

/// Returns the peak resident memory of a process, in MiB.
pub(crate) fn peak_mib(process: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    Ok(kib.ok_or("no VmHWM")?.parse::<f64>()? / 1024.0)
}

/// Returns the number of bytes that this process has passed to write calls.
pub(crate) fn written_bytes() -> Result<f64> {
    let counters = std::fs::read_to_string("/proc/self/io")?;
    Ok(counters.lines().find_map(|line| line.strip_prefix("wchar: ")).ok_or("no wchar")?.parse()?)
}

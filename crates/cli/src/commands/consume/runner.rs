//! Execution of the command of `consume` for one job.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;

use peerchannel_work::Job;
use tokio::time::Instant;

use super::variables::variables;
use crate::commands::shell::ShellCommand;
use crate::job_result::{JobResult, Retry};
use crate::json::GroupLine;
use crate::output::{Lines, tell};
use crate::printable::printable;
use crate::signals::Stop;

pub(super) struct Runner {
    pub(super) command: ShellCommand,
    pub(super) group: String,
    /// The retries of `--on-status`, by exit status.
    pub(super) on_status: BTreeMap<i32, Retry>,
    /// Stdout, if it carries JSON lines. Otherwise the commands write to it.
    pub(super) json: Option<Lines>,
    pub(super) stop: Stop,
}

impl Runner {
    /// Runs the command, and reports the job's result. No command starts after the first signal, and a second
    /// signal kills a running one.
    pub(super) async fn run(self: Arc<Self>, job: Job) {
        // The main task may not have stopped the consumer yet, which then even gets a released job again.
        if self.stop.is_requested() {
            job.release();
            return;
        }
        let stdout = if self.json.is_some() { std::io::stderr().into() } else { Stdio::inherit() };
        let began = Instant::now();
        let running = self.command.run(variables(&self.group, &job), &job.payload, stdout);
        let ended = self.stop.dropping_at_exit(running).await;
        let lasted = began.elapsed();
        let (result, detail) = match ended {
            Ok(_) => (JobResult::Acknowledged, None),
            Err(error) => {
                let retry = error.code().and_then(|code| self.on_status.get(&code).copied());
                // A command that handles the signal may exit with any status.
                let has_exited_since = error.code().is_some() && self.stop.is_requested();
                if retry.is_none() && (has_exited_since || error.is_due_to_shutdown(&self.stop).await) {
                    let why = format!("{error} during the shutdown, so the attempt does not count");
                    (JobResult::Released, Some(why))
                } else {
                    let retry = retry.unwrap_or(Retry::AfterBackoff);
                    (JobResult::Failed(error.to_string(), retry), Some(error.to_string()))
                }
            }
        };
        if let Some(why) = &detail {
            let (channel, sequence) = (printable(job.channel.as_str()), job.sequence.get());
            tell(&format!("warning: message {sequence} of {channel}, attempt {}: {why}", job.attempt));
        }
        // The job is held until its line is queued, so that a slow reader of stdout slows the worker down.
        self.print(&GroupLine::finished(&self.group, &job, detail, lasted)).await;
        result.apply(job);
    }

    /// Prints a line if `--json` is on.
    pub(super) async fn print(&self, line: &GroupLine) {
        if let Some(lines) = &self.json {
            // If stdout is closed, the main task stops the worker.
            let _ = lines.line(line.text()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use peerchannel::Mesh;
    use peerchannel_work::Group;

    use super::*;
    use crate::args::{MeshOptions, Settings};

    #[tokio::test]
    async fn job_that_arrives_after_a_signal_is_released_without_running() {
        let join = || Mesh::join("m").open().listen((Ipv4Addr::LOCALHOST, 0).into());
        let publisher = join().resolver("none").await.unwrap();
        let mesh = join().resolver(format!("static:{}", publisher.local_address())).await.unwrap();
        publisher.channel("c").publish("1").await.unwrap();
        let mut consumer = Group::new(&mesh, "g").channel("c").join().unwrap();
        let (settings, options) = (Settings::default(), MeshOptions::default());
        let runner = Runner {
            command: ShellCommand::new("exit 0".into(), None, mesh.mesh_name(), &settings, &options),
            group: "g".into(),
            on_status: BTreeMap::new(),
            json: None,
            stop: Stop::after_signal(),
        };

        Arc::new(runner).run(consumer.next_job().await.unwrap()).await;

        assert_eq!(consumer.stats().acknowledged, 0);
        assert_eq!(consumer.next_job().await.unwrap().attempt, 1);
    }
}

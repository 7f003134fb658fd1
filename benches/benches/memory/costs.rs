//! The traffic and the CPU time of a call, an idle minute, a join and a reconnect, summed over all nodes.

use std::time::Duration;

use tokio::time::sleep;

use crate::world::World;
use crate::{Result, usage};

/// Number of calls before the measurement, which bring the mesh into its steady state under load.
const WARM_UP_CALLS: u32 = 200;

/// Time from the last call to the measurement of the idle mesh.
const QUIET: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Copy)]
enum Activity {
    Call,
    IdleMinute,
    Join,
    Reconnect,
}

impl Activity {
    const fn name(self) -> &'static str {
        match self {
            Self::Call => "One more call",
            Self::IdleMinute => "An idle minute",
            Self::Join => "A join",
            Self::Reconnect => "A reconnect",
        }
    }

    async fn run(self, world: &mut World) -> Result {
        match self {
            Self::Call => world.call().await?,
            Self::IdleMinute => sleep(Duration::from_secs(60)).await,
            Self::Join => world.visit().await?,
            Self::Reconnect => world.reconnect().await?,
        }
        Ok(())
    }

    /// Returns the mean cost of `times` runs.
    async fn measure(self, world: &mut World, times: u32) -> Result<Cost> {
        let bytes = world.sent_bytes();
        let cpu = usage::cpu_time()?;
        for _ in 0..times {
            self.run(world).await?;
        }
        let cpu = (usage::cpu_time()? - cpu) / times;
        Ok(Cost { activity: self, bytes: (world.sent_bytes() - bytes) as f64 / f64::from(times), cpu })
    }
}

struct Cost {
    activity: Activity,
    bytes: f64,
    cpu: Duration,
}

pub(crate) struct Costs {
    activities: [Cost; 4],
    bystander_bytes: f64,
}

impl Costs {
    pub(crate) async fn measure(world: &mut World) -> Result<Self> {
        Activity::Call.measure(world, WARM_UP_CALLS).await?;
        let call = Activity::Call.measure(world, 400).await?;
        sleep(QUIET).await;
        let idle = Activity::IdleMinute.measure(world, 300).await?;
        let join = Activity::Join.measure(world, 40).await?;
        let reconnect = Activity::Reconnect.measure(world, 40).await?;
        let bystander_bytes = world.bystander_bytes(200).await?;
        Ok(Self { activities: [call, idle, join, reconnect], bystander_bytes })
    }

    pub(crate) fn print_beside(&self, fresh: &Self) {
        println!("| | Bytes, fresh | aged | ratio | CPU time, ms, fresh | aged | ratio |");
        println!("|---|---:|---:|---:|---:|---:|---:|");
        for (fresh, aged) in fresh.activities.iter().zip(&self.activities) {
            let fresh_ms = fresh.cpu.as_secs_f64() * 1000.0;
            let aged_ms = aged.cpu.as_secs_f64() * 1000.0;
            println!(
                "| {} | {:.0} | {:.0} | {:.2} | {fresh_ms:.2} | {aged_ms:.2} | {:.2} |",
                aged.activity.name(),
                fresh.bytes,
                aged.bytes,
                aged.bytes / fresh.bytes,
                aged_ms / fresh_ms,
            );
        }
        println!(
            "| A call, to a low-power bystander | {:.0} | {:.0} | | | | |",
            fresh.bystander_bytes, self.bystander_bytes
        );
    }
}

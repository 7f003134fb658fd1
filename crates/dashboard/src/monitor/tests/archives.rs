//! Tests of how the dashboard shows archives and reads pages of their history.

use peerchannel::{Limits, SimulatedDisk, StoreOptions};
use serde_json::json;

use super::*;
use crate::archive::ArchiveProblem;
use crate::history::Page;

impl World {
    async fn archive(&mut self, disk: &SimulatedDisk) -> Mesh {
        let store = StoreOptions::on_disk(disk.clone())
            .keep("s/#".parse().unwrap(), Limits::default().bytes(1 << 24));
        let mesh = self.join("vault").store_with(store).await.unwrap();
        self.until(|update| {
            update
                .topology
                .archives
                .iter()
                .any(|archive| archive.node == mesh.node_id() && archive.report.is_some())
        })
        .await;
        mesh
    }

    async fn problems(&mut self, expected: &[Option<ArchiveProblem>]) -> Arc<Update> {
        self.until(|update| update.topology.archives.iter().map(|archive| &archive.problem).eq(expected))
            .await
    }

    async fn page(&self, query: Value) -> Value {
        let page = Page::read(&self.observer, serde_json::from_value(query).unwrap()).await;
        serde_json::to_value(page.ok()).unwrap()
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crashed_archive_is_shown_as_absent_until_it_restarts() {
    let (mut world, disk) = (World::new().await, SimulatedDisk::default());
    let _ann = world.members(["ann"]).await;
    let vault = world.archive(&disk).await;
    world.network.silence(vault.local_address());
    drop(vault);
    world.logged("archive vault is absent").await;

    let late = world.join("late").await.unwrap();
    late.wait_members().await.unwrap();
    let snapshot = Topology::of(&late, Duration::from_secs(10)).await.unwrap();
    assert_eq!(snapshot.archives[0].problem, Some(ArchiveProblem::Absent));
    late.leave().await;

    sleep(Duration::from_secs(900)).await;
    let update = world.problems(&[Some(ArchiveProblem::Absent)]).await;
    let rule = &update.topology.archives[0].report.as_ref().unwrap().rules[0];
    assert_eq!((rule.pattern.as_deref(), rule.bytes_max), (Some("s/#"), 1 << 24));

    let _vault = world.archive(&disk.crash(|| false)).await;
    world.problems(&[None]).await;
}

#[tokio::test(start_paused = true)]
async fn replaced_archive_is_listed_until_the_user_dismisses_it() {
    let mut world = World::new().await;
    world.archive(&SimulatedDisk::default()).await.leave().await;
    let _other = world.archive(&SimulatedDisk::default()).await;
    for archive in &world.until(|update| update.topology.archives.len() == 2).await.topology.archives {
        world.dismiss.send(archive.key()).await.unwrap();
    }
    world.problems(&[None]).await;
}

#[tokio::test(start_paused = true)]
async fn archive_is_shown_as_failing_while_its_disk_is_full() {
    let (mut world, disk) = (World::new().await, SimulatedDisk::default());
    let _vault = world.archive(&disk).await;
    disk.set_full(true);
    world.observer.channel("s/a").publish(vec![0; 500_000]).await.unwrap();
    let update = world.problems(&[Some(ArchiveProblem::Failing)]).await;
    assert_eq!(update.topology.archives[0].report.as_ref().unwrap().failure, Some("full"));
    disk.set_full(false);
    world.logged("archive vault has recovered").await;
}

#[tokio::test(start_paused = true)]
async fn long_history_page_is_truncated_and_marked_as_such() {
    let mut world = World::new().await;
    assert_eq!(world.page(json!({ "channel": "s/a", "view": "last" })).await["timed_out"], true);
    assert_eq!(world.page(json!({ "channel": "", "view": "last" })).await, Value::Null);
    let vault = world.archive(&SimulatedDisk::default()).await;
    for number in 0..600 {
        vault.channel("s/a").publish(number.to_string()).await.unwrap();
    }
    for (key, value) in [("k", "old"), ("k", "new"), ("deleted", "x"), ("deleted", "")] {
        vault.channel("s/c++").publish_keyed(key, value).await.unwrap();
    }
    sleep(Duration::from_secs(3)).await;
    for (query, count, first, truncated) in [
        (json!({ "channel": "s/a", "view": "last" }), 500, Some("100"), true),
        (json!({ "channel": "s/a", "view": "since", "age_ms": u64::MAX }), 500, Some("0"), true),
        (json!({ "channel": "s/c++", "view": "last" }), 4, Some("old"), false),
        (json!({ "channel": "#", "view": "values" }), 1, Some("new"), false),
        (json!({ "channel": "unused", "view": "last" }), 0, None, false),
    ] {
        let page = world.page(query.clone()).await;
        let rows = &page["rows"];
        assert_eq!((rows.as_array().unwrap().len(), rows[0]["text"].as_str()), (count, first), "{query}");
        assert!(page["truncated"] == truncated && page["timed_out"] == false, "{query}");
    }
}

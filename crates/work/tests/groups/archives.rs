//! Workers that require an archive.

use peerchannel_work::GroupError;

use super::*;

#[tokio::test(start_paused = true)]
async fn worker_that_requires_an_archive_does_not_take_its_absence_for_an_empty_group() {
    let mut world = World::new().await;
    world.publish(0..1).await;
    world.stop_archive().await;
    let bystander = world.join().await;
    let mesh = world.prepare().resolver(format!("static:{}", bystander.local_address())).await.unwrap();

    let mut once = billing(&mesh).require_archive().until_caught_up().join().unwrap();
    assert!(once.next_job().await.is_none());
    assert_eq!(once.close().await, Err(GroupError::NoArchive));

    let mut closed = billing(&mesh).require_archive().join().unwrap();
    assert_eq!(timeout(SECOND, closed.close()).await, Ok(Ok(())));

    let mut waiting = billing(&mesh).require_archive().join().unwrap();
    assert!(timeout(60 * SECOND, waiting.next()).await.is_err());
    world.start_archive().await;
    mesh.refresh().await.unwrap();
    assert_eq!(job(&mut waiting).await.text(), "0");
}

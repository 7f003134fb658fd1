//! Tests of a composite resolver with a hung inner resolver.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use peerchannel_resolver::{BoxFuture, CompositeResolver, Found, MeshKey, Resolver, ResolverError};
use tokio::time::Instant;

/// A resolver that finds a node only from the third call on.
#[derive(Debug, Default)]
struct Late(AtomicUsize);

impl Resolver for Late {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        let asked = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        let found = if asked < 3 { vec![] } else { vec![Found::at(([127, 0, 0, 1], 4000).into())] };
        Box::pin(std::future::ready(Ok(found)))
    }

    fn describe(&self) -> String {
        "late".into()
    }
}

#[derive(Debug)]
struct Hanging;

impl Resolver for Hanging {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(std::future::pending())
    }

    fn describe(&self) -> String {
        "hanging".into()
    }
}

#[tokio::test(start_paused = true)]
async fn hung_resolver_does_not_block_retries_of_others() {
    let late = Arc::new(Late::default());
    let both = CompositeResolver::new([Arc::new(Hanging) as Arc<dyn Resolver>, late.clone()]);
    let started = Instant::now();
    assert_eq!(both.resolve(MeshKey::from_bytes([1; 32]), 9).await.unwrap().len(), 1);
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());

    // A single resolver is queried once, and retries are left to the caller.
    let late = Arc::new(Late::default());
    let alone = CompositeResolver::new([late.clone() as Arc<dyn Resolver>]);
    assert_eq!(alone.resolve(MeshKey::from_bytes([1; 32]), 9).await, Ok(vec![]));
    assert_eq!(late.0.load(Ordering::Relaxed), 1);
}

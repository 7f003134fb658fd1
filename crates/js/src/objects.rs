//! The table of the library's handles that JavaScript holds by id.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::Failure;

/// The id of a call, and of the object that it created.
pub(crate) type Id = u64;

/// The id of the mesh. The ids of calls begin after it.
pub(crate) const MESH: Id = 0;

thread_local! {
    static OBJECTS: RefCell<BTreeMap<Id, Arc<dyn Any + Send + Sync>>> = const { RefCell::new(BTreeMap::new()) };
}

pub(crate) fn insert(id: Id, object: impl Any + Send + Sync) {
    OBJECTS.with_borrow_mut(|objects| objects.insert(id, Arc::new(object)));
}

/// Returns an object. It is missing if it was released, or if its call failed.
pub(crate) fn find<T: Any + Send + Sync>(id: Id) -> Result<Arc<T>, Failure> {
    let object = OBJECTS.with_borrow(|objects| objects.get(&id).cloned());
    object
        .and_then(|object| object.downcast().ok())
        .ok_or_else(|| Failure::new("ClosedError", "it is closed"))
}

pub(crate) fn remove(id: Id) {
    OBJECTS.with_borrow_mut(|objects| objects.remove(&id));
}

pub(crate) fn mesh() -> Result<Arc<peerchannel::Mesh>, Failure> {
    find(MESH)
}

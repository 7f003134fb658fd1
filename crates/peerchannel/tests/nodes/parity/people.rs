//! Tests of contacts, which are local names for node ids.

use peerchannel::{Contacts, ContactsError};

use crate::world::{World, next_message};

#[tokio::test(start_paused = true)]
async fn contact_is_identified_by_key_not_name() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("contacts.txt");
    let mut world = World::new();
    let line = world.line(&["me", "ann", "ann"]).await;
    let [me, ann, impostor] = line.as_slice() else { panic!() };
    let mut contacts = Contacts::open(&file).unwrap();
    contacts.add("my sister", ann.node_id()).unwrap();

    let contacts = Contacts::open(&file).unwrap();
    let mut inbox = me.channel("c").subscribe();
    for (mesh, known_as) in [(ann, Some("my sister")), (impostor, None)] {
        mesh.channel("c").publish("it is me, ann").await.unwrap();
        let message = next_message(&mut inbox).await;
        assert_eq!((message.name.as_str(), contacts.name_of(message.from)), ("ann", known_as));
    }
    assert_eq!(contacts.node("my sister"), Some(ann.node_id()));
}

#[test]
fn invalid_contact_names_and_files_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("contacts.txt");
    let node = peerchannel::Identity::generate().node_id();
    let mut contacts = Contacts::open(&file).unwrap();
    contacts.add("bob", node).unwrap();
    contacts.add("ann", node).unwrap();
    assert!(matches!(contacts.add("", node), Err(ContactsError::Name(_))));
    assert!(matches!(contacts.add("a\nb", node), Err(ContactsError::Name(_))));
    contacts.remove("bob").unwrap();
    assert_eq!(Contacts::open(&file).unwrap().iter().collect::<Vec<_>>(), [("ann", node)]);
    std::fs::write(&file, format!("{node} ann\n\nnobody\n")).unwrap();
    assert!(matches!(Contacts::open(&file), Err(ContactsError::Line { line: 3, .. })));
    assert!(matches!(Contacts::open(folder.path()), Err(ContactsError::File { .. })));
}

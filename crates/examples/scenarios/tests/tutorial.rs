//! The program that docs/start/tutorial.md builds, and a check that the page shows exactly this code.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::channel::Start;
use peerchannel::membership::Role;
use peerchannel::{Cursor, Incoming, Join, Mesh, MeshEvent, Message, Subscription};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

fn join(name: &str) -> Join {
    let loopback = SocketAddr::from(([127, 0, 0, 1], 0)); // port 0 picks a free port
    Mesh::join("cafe").password("violet anchor tundra pickle orbit lamp").name(name).listen(loopback)
}

fn join_via(member: &Mesh, name: &str) -> Join {
    join(name).resolver(format!("static:{}", member.local_address()))
}

async fn open_cafe() -> Result<(Mesh, Mesh)> {
    let kitchen = join("kitchen").resolver("none").role(Role::Custodian).await?;
    let till = join_via(&kitchen, "till").await?;
    till.wait_members().await?;
    Ok((kitchen, till))
}

async fn send_orders(kitchen: &Mesh, till: &Mesh) -> Result {
    let mut orders = kitchen.channel("orders").subscribe();
    for drink in ["tea", "coffee"] {
        till.channel("orders").publish(drink).await?;
    }
    for drink in ["tea", "coffee"] {
        let order = orders.next().await.and_then(Incoming::message).ok_or("no order")?;
        assert_eq!(order.text(), drink);
        println!("{order}");
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result {
    let (kitchen, till) = open_cafe().await?;
    send_orders(&kitchen, &till).await?;
    // Call the function of each later section here.
    till.leave().await;
    kitchen.leave().await;
    Ok(())
}

async fn next_message(subscription: &mut Subscription) -> Result<Message> {
    match subscription.next().await {
        Some(Incoming::Message(message)) => Ok(message),
        Some(report) => Err(report.to_string().into()),
        None => Err("this node has left the mesh".into()),
    }
}

async fn report_loss(kitchen: &Mesh, till: &Mesh) -> Result {
    let mut notes = kitchen.channel("notes").max_message(100).subscribe();
    till.channel("notes").publish("very ".repeat(50) + "hot").await?;
    till.channel("notes").publish("no sugar").await?;

    assert!(next_message(&mut notes).await.is_err()); // a gap of one message
    assert_eq!(next_message(&mut notes).await?.text(), "no sugar");
    Ok(())
}

async fn order_by_phone(kitchen: &Mesh) -> Result {
    let mut orders = kitchen.channel("takeaway").subscribe();

    let phone = join_via(kitchen, "phone").role(Role::Transient).await?;
    let receipt = phone.channel("takeaway").publish("cocoa").await?;
    tokio::time::timeout(Duration::from_secs(30), receipt.committed()).await??;
    phone.leave().await;

    assert_eq!(next_message(&mut orders).await?.text(), "cocoa");
    Ok(())
}

async fn catch_up(kitchen: &Mesh, till: &Mesh) -> Result {
    for sale in ["3.20", "2.80"] {
        till.channel("sales").publish(sale).await?.committed().await?;
    }

    let office = join_via(kitchen, "office").await?;
    let mut sales = office.channel("sales").subscribe().start(Start::last(100)).await?;
    assert_eq!(next_message(&mut sales).await?.text(), "3.20");
    let saved = sales.cursor().ok_or("no cursor")?.to_string();
    office.leave().await;

    let office = join_via(kitchen, "office").await?;
    let start = Start::last(100).or_resume(saved.parse::<Cursor>()?);
    let mut sales = office.channel("sales").subscribe().start(start).await?;
    assert_eq!(next_message(&mut sales).await?.text(), "2.80");
    office.leave().await;
    Ok(())
}

async fn check_stock(kitchen: &Mesh, till: &Mesh) -> Result {
    let mut requests = kitchen.channel("stock").requests();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let answer = if request.payload == "tea" { "yes" } else { "no" };
            request.reply(answer).await.ok(); // fails if the requester has given up
        }
    });

    let stock = till.channel("stock");
    assert_eq!(stock.request(kitchen.node_id(), "tea").await?, "yes");
    assert_eq!(stock.request_any("juice").await?.body, "no");
    Ok(())
}

async fn watch_staff(kitchen: &Mesh, till: &Mesh) -> Result {
    let members = till.members().await?;
    assert!(members.iter().any(|member| member.name.as_str() == "kitchen"));

    let mut events = till.events();
    kitchen.set_metadata("closing soon").await?;
    while let Some(event) = events.next().await {
        match event {
            MeshEvent::MemberUp { name, .. } => println!("{name} joined"),
            MeshEvent::MemberDown { name, .. } => println!("{name} left or failed"),
            MeshEvent::MemberChanged { metadata, .. } if metadata == "closing soon" => break,
            _ => {}
        }
    }
    Ok(())
}

use peerchannel::typed::TypedIncoming;

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Order {
    table: u32,
    drink: String,
}

async fn send_typed_order(kitchen: &Mesh, till: &Mesh) -> Result {
    let mut orders = kitchen.channel("tables").json::<Order>().subscribe();
    let order = Order { table: 4, drink: "tea".into() };
    till.channel("tables").json().publish(&order).await?;

    match orders.next().await {
        Some(TypedIncoming::Message { body, .. }) => assert_eq!(body, order),
        Some(TypedIncoming::Invalid { error, .. }) => return Err(error.into()),
        other => return Err(format!("no order: {other:?}").into()),
    }
    Ok(())
}

use peerchannel_content::{ContentEvent, ContentOptions, Contents};

async fn share_menu(kitchen: &Mesh, till: &Mesh) -> Result {
    let (documents, downloads) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let menu = documents.path().join("menu.txt");
    std::fs::write(&menu, "tea, coffee, cocoa")?;

    let mut receiver = Contents::new(till.channel("files"), ContentOptions::receive_into(downloads.path()));
    let sender = Contents::new(kitchen.channel("files"), ContentOptions::default());
    sender.offer(menu).await?;

    while let Some(event) = receiver.next().await {
        if let ContentEvent::Received { path, .. } = event {
            assert_eq!(std::fs::read_to_string(path)?, "tea, coffee, cocoa");
            break;
        }
    }
    Ok(())
}

#[tokio::test]
async fn cafe_serves_a_full_day() -> Result {
    let day = async {
        let (kitchen, till) = open_cafe().await?;
        send_orders(&kitchen, &till).await?;
        report_loss(&kitchen, &till).await?;
        order_by_phone(&kitchen).await?;
        catch_up(&kitchen, &till).await?;
        check_stock(&kitchen, &till).await?;
        watch_staff(&kitchen, &till).await?;
        send_typed_order(&kitchen, &till).await?;
        share_menu(&kitchen, &till).await
    };
    tokio::time::timeout(Duration::from_secs(120), day).await?
}

// The tutorial's program ends here.

#[test]
fn main_succeeds() -> Result {
    main()
}

#[test]
fn tutorial_shows_this_program() {
    let page = include_str!("../../../../docs/start/tutorial.md");
    let blocks: Vec<_> = page.split("```").filter_map(|block| block.strip_prefix("rust\n")).collect();
    let (_, source) = include_str!("tutorial.rs").split_once("\n\n").expect("a file header");
    let (program, _) = source.split_once("\n// The tutorial's program ends here.").expect("an end marker");
    assert_eq!(blocks.join("\n"), program);
}

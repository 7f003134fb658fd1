//! The actor of the Rust column in the table of scenarios. `xtask/table/actors.py` describes its arguments and its
//! orders.

use std::error::Error;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel::channel::Start;
use peerchannel::options::Setting;
use peerchannel::{Config, Cursor, Incoming, Mesh};
use peerchannel_work::Group;
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};

/// The wait that the other languages have by default.
const NEIGHBOR_WAIT: Duration = Duration::from_secs(10);

type Answer = Result<String, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [resolver, leave_timeout, setting @ ..] = &args[..] else { return Err("too few arguments".into()) };
    let mut config = Config::default();
    if let [name, value] = setting {
        config.apply(&[Setting::new(name, value)?]);
    }
    let mesh = Mesh::join("table").open().resolver(resolver).config(config).await?;
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match line.split(' ').collect::<Vec<_>>()[..] {
            ["online"] => mesh.wait_members().await.map(|_| "ok".to_owned())?,
            ["publish", count, size, kind] => publish(&mesh, count.parse()?, size.parse()?, kind).await?,
            ["schedule", due] => {
                mesh.channel("c").message("later").due(UNIX_EPOCH + millis(due)?).await?;
                "ok".to_owned()
            }
            ["find", name, timeout] => match mesh.find_member(name).within(millis(timeout)?).await {
                Ok(member) => member.node.to_string(),
                Err(error) => format!("error {}", error.code()),
            },
            ["read", start, number, cursor] => read(&mesh, start, number, cursor).await?,
            ["consume"] => consume(&mesh).await?,
            ["leave"] => match mesh.flush_and_leave(millis(leave_timeout)?).await {
                Ok(()) => "ok".to_owned(),
                Err(error) => format!("lost {}", error.uncommitted),
            },
            // The node runs on the program's runtime, and ends with it.
            ["exit"] => "lacks the feature".to_owned(),
            _ => return Err(format!("unknown order: {line}").into()),
        };
        println!("{answer}");
    }
    Ok(())
}

async fn publish(mesh: &Mesh, count: usize, size: usize, kind: &str) -> Answer {
    let channel = mesh.channel("c");
    let mut tasks = Vec::new();
    for number in 0..count {
        let mut text = number.to_string().into_bytes();
        text.resize(size, b' ');
        let key = if kind == "keyed" && number % 2 == 1 { "k" } else { "" };
        let mut call = channel.message(text).key(key).wait_online(NEIGHBOR_WAIT).into_future();
        // The first poll is the call. The tasks may then run in any order.
        tasks.push(match poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await {
            Poll::Ready(result) => tokio::spawn(async { result }),
            Poll::Pending => tokio::spawn(call),
        });
    }
    println!("started");
    for task in tasks {
        if let Err(error) = task.await? {
            return Ok(format!("error {}", error.code()));
        }
    }
    Ok("ok".to_owned())
}

async fn read(mesh: &Mesh, start: &str, number: &str, cursor: &str) -> Answer {
    let start = match start {
        "last" => Start::last(number.parse()?),
        "time" => Start::time(UNIX_EPOCH + millis(number)?),
        _ => Start::latest(),
    };
    let cursor = if cursor == "-" { None } else { Some(cursor.parse::<Cursor>()?) };
    let mut history = mesh.channel("c").subscribe().start(start.or_resume(cursor)).await?;
    let mut words = Vec::new();
    while let Some(item) = history.next_in_history().await {
        let Incoming::Message(message) = item else { return Err(item.to_string().into()) };
        words.push(String::from_utf8(message.payload.to_vec())?);
    }
    words.push(history.cursor().ok_or("no cursor")?.to_string());
    Ok(words.join(" "))
}

async fn consume(mesh: &Mesh) -> Answer {
    let mut worker = Group::new(mesh, "g").channel("c").until_caught_up().require_archive().join()?;
    let mut words = vec!["ok".to_owned()];
    while let Some(job) = worker.next_job().await {
        words.push(job.text().to_string());
        job.ack();
    }
    Ok(match worker.close().await {
        Ok(()) => words.join(" "),
        Err(error) => format!("error {}", error.code()),
    })
}

fn millis(text: &str) -> Result<Duration, Box<dyn Error>> {
    Ok(Duration::from_millis(text.parse()?))
}

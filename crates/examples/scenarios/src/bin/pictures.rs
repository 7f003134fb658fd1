//! File sharing: a picture offered by one member is copied to every other member's folder.
//!
//! `pictures FOLDER` saves received files in `FOLDER`. Each input line is the path of a file to offer.

use peerchannel_content::{ContentEvent, ContentOptions, Contents};
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let folder = std::env::args().nth(1).ok_or("usage: pictures FOLDER")?;
    let mesh = join("pictures").await?;
    let mut pictures = Contents::new(mesh.channel("drop"), ContentOptions::receive_into(folder));
    let mut lines = stdin_lines();
    loop {
        tokio::select! {
            Some(event) = pictures.next() => match event {
                ContentEvent::Received { path, .. } => println!("{}", path.display()),
                ContentEvent::Failed { info, why } => println!("{}: {why}", info.name),
                _ => {}
            },
            line = lines.next_line() => match line? {
                Some(file) => if let Err(error) = pictures.offer(file).await {
                    println!("{error}");
                },
                None => break,
            },
        }
    }
    mesh.leave().await;
    Ok(())
}

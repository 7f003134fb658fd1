//! A stock ticker: watchers receive price updates, and late joiners get the latest price of each symbol.
//!
//! `ticker` publishes input lines such as `ACME 42.10`. `ticker watch` prints the prices.

use peerchannel::{History, Incoming, Printable};
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let mesh = join("market").await?;
    let (prices, mut lines) = (mesh.channel("prices"), stdin_lines());
    if std::env::args().any(|argument| argument == "watch") {
        let mut updates = prices.subscribe().history(History::Latest).await?;
        loop {
            tokio::select! {
                Some(item) = updates.next() => match item {
                    Incoming::Message(price) => {
                        println!("{} {}", Printable(&price.key_text()), Printable(&price.text()));
                    }
                    gap => println!("{gap}"),
                },
                line = lines.next_line() => if line?.is_none() { break },
            }
        }
    } else {
        mesh.wait_online().await?;
        while let Some(line) = lines.next_line().await? {
            let (symbol, price) = line.split_once(' ').ok_or("expected SYMBOL PRICE")?;
            prices.publish_keyed(symbol.to_owned(), price.to_owned()).await?;
        }
    }
    mesh.leave().await;
    Ok(())
}

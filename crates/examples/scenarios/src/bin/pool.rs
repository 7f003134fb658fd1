//! A worker pool: an idle member factors each input number.

use peerchannel::Printable;
use peerchannel_work::WorkQueue;
use scenarios::{Result, join, stdin_lines};

/// Returns the prime factors of `number`, found by trial division.
fn factors(mut number: u64) -> Vec<String> {
    let mut found = Vec::new();
    let mut divisor = 2;
    while divisor * divisor <= number {
        if number.is_multiple_of(divisor) {
            number /= divisor;
            found.push(divisor.to_string());
        } else {
            divisor += 1;
        }
    }
    found.push(number.to_string());
    found
}

#[tokio::main]
async fn main() -> Result {
    let mesh = join("pool").await?;
    let (pool, me) = (WorkQueue::new(&mesh, "numbers"), mesh.name().to_string());
    let worker = pool.serve(1, move |task| {
        let me = me.clone();
        async move {
            let number = task.text().parse()?;
            let factors = tokio::task::spawn_blocking(move || factors(number)).await?;
            Ok(format!("{number} = {}, computed by {me}", factors.join(" x ")).into())
        }
    });
    worker.await?;
    let (mut lines, mut answers) = (stdin_lines(), tokio::task::JoinSet::new());
    while let Some(number) = lines.next_line().await? {
        let pool = pool.clone();
        answers.spawn(async move {
            match pool.submit(number).await {
                Ok(answer) => println!("{}", Printable(&String::from_utf8_lossy(&answer))),
                Err(error) => println!("{}", Printable(&error.to_string())),
            }
        });
    }
    answers.join_all().await;
    mesh.leave().await;
    Ok(())
}

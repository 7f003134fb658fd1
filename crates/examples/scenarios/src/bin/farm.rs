//! A render farm: `farm` runs a worker, and `farm render` submits the rows of a picture and prints it.
//!
//! If a worker crashes, another worker takes over its unfinished row.

use peerchannel::Printable;
use peerchannel_work::WorkQueue;
use scenarios::{Result, join, stdin_lines};

const ROWS: usize = 24;
const COLUMNS: usize = 72;

/// Samples per character. High enough that a worker can be killed in the middle of a row.
const SAMPLES: usize = 10_000;

/// Renders one row of the Mandelbrot set. Each character is shaded by the share of its samples in the set.
fn render(row: usize) -> String {
    let in_set = |column: usize, sample: usize| {
        let x = (column as f64 + sample as f64 / SAMPLES as f64) / COLUMNS as f64 * 3.0 - 2.1;
        let y = (row as f64 + (sample as f64 * 0.618).fract()) / ROWS as f64 * 2.4 - 1.2;
        let (mut a, mut b) = (0.0, 0.0);
        (0..60).all(|_| {
            (a, b) = (a * a - b * b + x, 2.0 * a * b + y);
            a * a + b * b < 4.0
        })
    };
    let shade = |column| (0..SAMPLES).filter(|sample| in_set(column, *sample)).count() * 4 / (SAMPLES + 1);
    (0..COLUMNS).map(|column| [' ', '.', 'o', '#'][shade(column)]).collect()
}

#[tokio::main]
async fn main() -> Result {
    let mesh = join("studio").await?;
    let farm = WorkQueue::new(&mesh, "rows");
    if std::env::args().any(|argument| argument == "render") {
        let submit = |row: usize| {
            let farm = farm.clone();
            tokio::spawn(async move { farm.submit(row.to_string()).await })
        };
        for row in (0..ROWS).map(submit).collect::<Vec<_>>() {
            println!("{}", Printable(&String::from_utf8_lossy(&row.await??)));
        }
    } else {
        let worker = farm.serve(1, |task| async move {
            println!("row {}, attempt {}", Printable(&task.text()), task.attempt);
            let row = task.text().parse()?;
            Ok(tokio::task::spawn_blocking(move || render(row)).await?.into())
        });
        worker.await?;
        stdin_lines().next_line().await?; // run until Enter is pressed
    }
    mesh.leave().await;
    Ok(())
}

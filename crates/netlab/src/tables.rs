//! The result tables that `cargo xtask netlab` prints. Each row is a scenario with its target.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use peerchannel::CongestionControl;
use peerchannel_netlab::port_mapping::{self, Protocol};
use peerchannel_netlab::wan::{self, Transfer, Wan};
use peerchannel_netlab::{Discipline, Lab, Result, Shape, meshes, pairs};

const USAGE: &str = "usage: cargo xtask netlab [pairs|meshes|wan|congestion] [FILTER]";

const MB: usize = 1_000_000;

/// Number of times that each WAN measurement is repeated. The median is reported.
const RUNS: usize = 3;

/// One table row: a scenario whose function returns the cells that follow the row's name.
struct Row {
    name: String,
    run: Box<dyn Fn() -> Result<String> + Send + Sync>,
}

fn row(name: impl Into<String>, run: impl Fn() -> Result<String> + Send + Sync + 'static) -> Row {
    Row { name: name.into(), run: Box::new(run) }
}

struct Table {
    name: &'static str,
    columns: &'static [&'static str],
    /// Number of rows that run concurrently.
    workers: usize,
    rows: fn() -> Vec<Row>,
}

const TABLES: [Table; 4] = [
    // These rows are mostly idle, so many can run concurrently.
    Table { name: "pairs", columns: &["pair", "linked after", "path"], workers: 12, rows: pair_rows },
    Table { name: "meshes", columns: &["scenario", "result"], workers: 1, rows: mesh_rows },
    Table {
        name: "wan",
        columns: &["line", "TCP Cubic", "TCP BBR", "file", "ratio", "target"],
        workers: 1,
        rows: wan_rows,
    },
    Table {
        name: "congestion",
        columns: &["line", "loss-tolerant", "Cubic", "BBR"],
        workers: 1,
        rows: congestion_rows,
    },
];

/// Prints the tables that the arguments select, and returns the number of failed rows.
pub(crate) fn print(args: &[String]) -> Result<usize> {
    let (name, filter) = (args.first(), args.get(1).map_or("", String::as_str));
    let tables: Vec<_> = TABLES.iter().filter(|table| name.is_none_or(|name| name == table.name)).collect();
    if tables.is_empty() || args.len() > 2 {
        return Err(USAGE.into());
    }
    Lab::new().map_err(|error| format!("this needs root, iproute2 and nftables: {error}"))?;
    let mut failed = 0;
    for table in tables {
        let mut rows = (table.rows)();
        rows.retain(|row| row.name.to_lowercase().contains(&filter.to_lowercase()));
        if rows.is_empty() {
            return Err(format!("no row of {} matches {filter:?}", table.name).into());
        }
        println!("\n| {} |\n|{}", table.columns.join(" | "), "---|".repeat(table.columns.len()));
        failed += run(&rows, table.workers);
    }
    Ok(failed)
}

/// Runs the rows, printing each when it finishes. Returns the number that failed.
fn run(rows: &[Row], workers: usize) -> usize {
    let queue = Mutex::new(rows.iter());
    let work = || {
        let mut failed = 0;
        while let Some(row) = queue.lock().ok().and_then(|mut queue| queue.next()) {
            let cells =
                (row.run)().inspect_err(|_| failed += 1).unwrap_or_else(|error| format!("FAILED: {error}"));
            println!("| {} | {cells} |", row.name);
        }
        failed
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().unwrap_or(1)).sum()
    })
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

fn pair_rows() -> Vec<Row> {
    let of_pair = |pair: [_; 2]| {
        row(format!("{:?}/{:?}", pair[0], pair[1]), move || {
            let outcome = pairs::run(pair)?;
            let cells = format!("{} | {}", seconds(outcome.linked_after), outcome.path.name());
            if outcome.linked_after <= pairs::LINKED_WITHIN { Ok(cells) } else { Err(cells.into()) }
        })
    };
    pairs::all().into_iter().map(of_pair).collect()
}

fn mesh_rows() -> Vec<Row> {
    let linked = |time| format!("linked after {}", seconds(time));
    let mut rows = vec![
        row("40 NATed members, and a public one that is killed", || {
            let meshes::Survival { formed_after, degree_min, deliveries } =
                meshes::outlive_the_public_member(40)?;
            Ok(format!(
                "degree {degree_min} or more after {}; all {deliveries} deliveries",
                seconds(formed_after)
            ))
        }),
        row("two symmetric NATs, a ticket and a public member", move || {
            meshes::relay_through_a_member().map(linked)
        }),
        row("two homes and a DHT, started together", move || {
            meshes::meet_through_a_dht(Duration::ZERO).map(linked)
        }),
        row("two homes and a DHT, started 60 s apart", move || {
            meshes::meet_through_a_dht(Duration::from_secs(60)).map(linked)
        }),
        row("one LAN, 16 container bridges on each machine", move || {
            meshes::lan_with_container_bridges().map(linked)
        }),
    ];
    for (name, protocol) in [("port mapping by PCP", Protocol::Pcp), ("port mapping by UPnP", Protocol::Upnp)]
    {
        rows.push(row(name, move || match port_mapping::is_available() {
            true => Ok(format!("mapped after {}", seconds(port_mapping::run(protocol)?))),
            false => Err("miniupnpd is not installed".into()),
        }));
    }
    rows
}

const fn shape(rtt_ms: u64, mbit: f64, loss: f64, queue_ms: u64) -> Shape {
    Shape { rtt: Duration::from_millis(rtt_ms), mbit, loss, queue: Duration::from_millis(queue_ms) }
}

fn describe(shape: Shape, size: usize) -> String {
    let (rtt, queue) = (shape.rtt.as_millis(), shape.queue.as_millis());
    format!(
        "{rtt} ms, {} Mbit/s, {} % loss, {queue} ms queue, {} MB",
        shape.mbit,
        shape.loss * 100.0,
        size / MB
    )
}

fn median(run: impl Fn() -> Result<Transfer>) -> Result<f64> {
    let mut rates = (0..RUNS).map(|_| Ok(run()?.mbit)).collect::<Result<Vec<_>>>()?;
    rates.sort_by(f64::total_cmp);
    Ok(rates[RUNS / 2])
}

/// Returns the rows of the WAN table. Each reports rates in Mbit/s, and the ratio of a file transfer's rate
/// to that of TCP Cubic or TCP BBR, whichever is faster.
fn wan_rows() -> Vec<Row> {
    let cases = [
        (shape(80, 20.0, 0.01, 100), 4 * MB, 0.7),
        (shape(80, 20.0, 0.02, 100), 4 * MB, 0.7),
        (shape(100, 100.0, 0.0, 100), 100 * MB, 0.85),
    ];
    let of_case = |(shape, size, target): (Shape, usize, f64)| {
        row(describe(shape, size), move || {
            let wan = Wan::new(shape)?;
            // Under loss Cubic is far behind and slow to measure, so it runs once.
            let (cubic, bbr) = (wan.tcp("cubic", size)?.mbit, median(|| wan.tcp("bbr", size))?);
            let file = median(|| wan.file(CongestionControl::default(), size))?;
            let ratio = file / cubic.max(bbr);
            let cells = format!("{cubic:.1} | {bbr:.1} | {file:.1} | {ratio:.2} | {target}");
            if ratio >= target { Ok(cells) } else { Err(cells.into()) }
        })
    };
    cases.map(of_case).into()
}

fn congestion_rows() -> Vec<Row> {
    fn each(cell: impl Fn(CongestionControl) -> Result<String>) -> Result<String> {
        let algorithms = [CongestionControl::LossTolerant, CongestionControl::Cubic, CongestionControl::Bbr];
        Ok(algorithms.into_iter().map(cell).collect::<Result<Vec<_>>>()?.join(" | "))
    }
    let alone = |shape: Shape, size: usize| {
        row(describe(shape, size), move || {
            each(|algorithm| {
                let Transfer { mbit, queued, overflow } = Wan::new(shape)?.file(algorithm, size)?;
                Ok(format!(
                    "{mbit:.1} Mbit/s, {} ms queued, {:.1} % overflow",
                    queued.as_millis(),
                    overflow * 100.0
                ))
            })
        })
    };
    let shared = |discipline: Discipline, shape: Shape, size: usize| {
        row(format!("share beside TCP Cubic, {discipline:?}: {}", describe(shape, size)), move || {
            each(|algorithm| {
                let share = Wan::with_discipline(shape, discipline)?.share_beside_tcp(algorithm, size)?;
                Ok(format!("{:.0} %", share * 100.0))
            })
        })
    };
    vec![
        alone(shape(80, 20.0, 0.01, 100), 4 * MB),
        alone(shape(40, 20.0, 0.0, 1000), 12 * MB),
        alone(shape(40, 20.0, 0.0, 5), 12 * MB),
        shared(Discipline::TailDrop, shape(40, 20.0, 0.0, 100), 12 * MB),
        shared(Discipline::TailDrop, shape(40, 20.0, 0.0, 5), 12 * MB),
        // Cubic's cycle takes 5 to 10 s on these lines, so each transfer lasts about two minutes.
        shared(Discipline::Pie, shape(200, 5.0, 0.0, 1000), 36 * MB),
        shared(Discipline::Pie, shape(200, 20.0, 0.0, 1000), 140 * MB),
        shared(Discipline::CoDel, shape(200, 10.0, 0.0, 1000), 70 * MB),
        row("loopback, 200 MB", || {
            each(|algorithm| Ok(format!("{:.0} Mbit/s", wan::loopback(algorithm, 200 * MB)?)))
        }),
    ]
}

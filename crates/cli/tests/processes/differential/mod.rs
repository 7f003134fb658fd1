//! A seeded differential test: the same random clients use Mosquitto and a listener, and must observe the same.
//!
//! The known differences are listed in `docs/reference/mosquitto.md`. The code that allows for one says "Difference".

mod client;
mod script;

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use self::client::{Client, Observation};
use self::script::{ACL, Action, CLIENTS, Step};
use crate::common::{ONLINE, Place, Proc, eventually, peerchannel, skip};

/// It exceeds an expiry interval of 1 s on a broker that counts in whole seconds.
const EXPIRY_WAIT: Duration = Duration::from_millis(3100);

#[test]
fn clients_observe_the_same_as_with_mosquitto() {
    let Some(mosquitto) = find_mosquitto() else {
        return skip("clients_observe_the_same_as_with_mosquitto", "mosquitto is not installed");
    };
    let seeds = std::env::var("PEERCHANNEL_SEEDS").map_or(0..2, |seeds| {
        let (first, end) = seeds.split_once("..").expect("PEERCHANNEL_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    for seed in seeds {
        let steps = script::generate(seed);
        let (theirs, ours) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| observe(Some(mosquitto), &steps));
            let ours = observe(None, &steps);
            (theirs.join().unwrap(), ours)
        });
        if let Some(index) = (0..steps.len()).find(|index| theirs[*index] != ours[*index]) {
            steps[..=index].iter().for_each(|step| println!("{step:?}"));
            assert_eq!(
                theirs[index],
                ours[index],
                "PEERCHANNEL_SEEDS={seed}..{}: Mosquitto is left",
                seed + 1
            );
        }
        assert!(ours.iter().flatten().flatten().count() > steps.len(), "the clients observed too little");
    }
}

#[test]
fn client_of_another_listener_observes_the_same_order_as_with_mosquitto() {
    let Some(mosquitto) = find_mosquitto() else {
        let name = "client_of_another_listener_observes_the_same_order_as_with_mosquitto";
        return skip(name, "mosquitto is not installed");
    };
    let place = Place::open();
    let (_mosquitto, theirs) = start(&place, Some(mosquitto));
    let node = place.reserve_address();
    let (_first, first) = start_listener(&place, "first", &["--resolver=none", "--listen", &node]);
    let seed = format!("--resolver=static:{node}");
    let args = [&seed, "--listen=127.0.0.1:0", "--mqtt-neighbor-timeout=10s"];
    let (_second, second) = start_listener(&place, "second", &args);
    assert_eq!(observe_scans(&theirs, &theirs), observe_scans(&first, &second), "Mosquitto is left");
}

fn find_mosquitto() -> Option<&'static str> {
    let is_installed = |program: &&str| Command::new(program).arg("-h").output().is_ok();
    ["mosquitto", "/usr/sbin/mosquitto"].into_iter().find(is_installed)
}

/// Returns what a subscriber at one address observes of a publisher at another.
fn observe_scans(publish_at: &str, subscribe_at: &str) -> Vec<Observation> {
    let (mut subscriber, mut publisher) = (Client::new(0), Client::new(1));
    let connect = Action::Connect { is_clean: true, is_persistent: false, will: None };
    subscriber.act(subscribe_at, &connect);
    subscriber.act(subscribe_at, &Action::Subscribe { filter: "t/#", options: 1 });
    publisher.act(publish_at, &connect);
    let mut observed = Vec::new();
    for scan in script::scans(0) {
        publisher.pipeline(&scan);
        observed.extend(subscriber.next_messages(scan.len()));
    }
    observed
}

/// Runs the steps against Mosquitto or a listener, and returns what each client has observed at each.
fn observe(mosquitto: Option<&str>, steps: &[Step]) -> Vec<[Vec<Observation>; CLIENTS]> {
    let place = Place::open();
    let (mut broker, mut address) = start(&place, mosquitto);
    let mut clients: [Client; CLIENTS] = std::array::from_fn(Client::new);
    let mut observed = Vec::new();
    for step in steps {
        match step {
            Step::Act(index, action) => clients[*index].act(&address, action),
            Step::Restart => {
                broker.terminate();
                broker.wait_end(ONLINE);
                clients.iter_mut().for_each(Client::forget_connection);
                (broker, address) = start(&place, mosquitto);
            }
        }
        clients.iter_mut().for_each(Client::catch_up);
        let mut observations = clients.each_mut().map(Client::take_observations);
        if matches!(step, Step::Act(_, action) if action.expires()) {
            // On a slow machine, the message can expire before a connected client gets it.
            observations = Default::default();
            sleep(EXPIRY_WAIT);
        }
        observed.push(observations);
    }
    observed
}

/// Starts a broker that saves its state in `place`, and returns it with its address.
fn start(place: &Place, mosquitto: Option<&str>) -> (Proc, String) {
    let Some(program) = mosquitto else {
        return start_listener(place, "store", &["--resolver=none", "--listen=127.0.0.1:0"]);
    };
    let acl = place.secret("acl", ACL);
    // The reservation itself holds the TCP port at 127.0.0.1.
    let address = place.reserve_address().replace("127.0.0.1", "127.0.0.2");
    let (host, port) = address.split_once(':').unwrap();
    let conf = format!(
        "user root\nlistener {port} {host}\nallow_anonymous true\nacl_file {}\nmax_queued_messages 50000\n\
         set_tcp_nodelay true\nlog_type notice\npersistence true\npersistence_location {}\n",
        acl.display(),
        place.path("").display(),
    );
    let mut command = Command::new(program);
    command.arg("-c").arg(place.secret("mosquitto.conf", &conf));
    let broker = Proc::start("mosquitto", command);
    eventually("Mosquitto listens", ONLINE, || std::net::TcpStream::connect(&address).is_ok());
    (broker, address)
}

fn start_listener(place: &Place, store: &str, args: &[&str]) -> (Proc, String) {
    let mut command = peerchannel(["mqtt", "m", "--open", "--json", "--mqtt-listen=127.0.0.1:0"]);
    command.args(args).arg("--store").arg(place.path(store));
    command.arg("--mqtt-acl-file").arg(place.secret(&format!("{store}.acl"), ACL));
    let listener = Proc::start("mqtt", command);
    let address = format!("127.0.0.1:{}", crate::mqtt::ports(&listener)[0]);
    (listener, address)
}

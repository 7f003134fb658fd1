//! A mock UPnP IGD 1 gateway with the restrictions that miniupnpd cannot be configured to have. It keeps a
//! table of mappings, but forwards nothing.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use peerchannel_netlab::{Host, Result};

const SERVICE: &str = "urn:schemas-upnp-org:service:WANIPConnection:1";

const ARGUMENTS: [&str; 8] = [
    "NewRemoteHost",
    "NewExternalPort",
    "NewProtocol",
    "NewInternalPort",
    "NewInternalClient",
    "NewEnabled",
    "NewPortMappingDescription",
    "NewLeaseDuration",
];

/// The action that reads one entry of the table.
pub(crate) const READ: &str = "GetGenericPortMappingEntry";

/// A description that makes its entry invalid XML, because the gateway does not escape it.
pub(crate) const UNPARSABLE: &str = "<";

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Quirks {
    /// The error code for a timed lease, if the gateway grants only permanent ones.
    pub(crate) timed_lease_error: Option<u16>,
    /// Whether external and internal port must be equal (error 724).
    pub(crate) needs_same_port: bool,
    /// Whether a request replaces another host's mapping, instead of failing with error 718.
    pub(crate) overwrites: bool,
    /// Whether `GetGenericPortMappingEntry` is unsupported.
    pub(crate) hides_table: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) target: SocketAddr,
    pub(crate) description: String,
    pub(crate) seconds: u32,
}

/// The mappings by external port.
pub(crate) type Table = BTreeMap<u16, Entry>;

#[derive(Default)]
struct State {
    quirks: Quirks,
    table: Mutex<Table>,
    refusals: Mutex<Vec<u16>>,
    /// The actions that were requested, oldest first.
    requests: Mutex<Vec<String>>,
    /// The action that is executed but never answered, unless it is refused.
    stalled_action: Mutex<Option<&'static str>>,
    /// The connections that wait for such an answer.
    stalled: Mutex<Vec<TcpStream>>,
    /// The action whose next request fails with error 501.
    failing_action: Mutex<Option<&'static str>>,
    /// Whether connections are closed without a request being executed.
    is_down: AtomicBool,
    is_stopped: AtomicBool,
}

/// A running gateway. Dropping it ends its threads.
pub(crate) struct Gateway(Arc<State>);

impl Gateway {
    /// Starts a gateway on the router in front of `host`.
    pub(crate) fn start(host: &Host, quirks: Quirks) -> Result<Self> {
        let [a, b, c, _] = host.ip.octets();
        let (ssdp, http) = host.router()?.enter(move || {
            let (ip, ssdp) = (Ipv4Addr::new(a, b, c, 1), UdpSocket::bind("0.0.0.0:1900")?);
            ssdp.join_multicast_v4(&Ipv4Addr::new(239, 255, 255, 250), &ip)?;
            Ok((ssdp, TcpListener::bind((ip, 0))?))
        })?;
        ssdp.set_read_timeout(Some(Duration::from_millis(2)))?;
        http.set_nonblocking(true)?;
        let location = format!("HTTP/1.1 200 OK\r\nLOCATION: http://{}/device\r\n\r\n", http.local_addr()?);
        let state = Arc::new(State { quirks, ..State::default() });
        let gateway = Self(state.clone());
        thread::spawn(move || {
            while !state.is_stopped.load(Ordering::Relaxed) {
                if let Ok((_, from)) = ssdp.recv_from(&mut [0; 1500]) {
                    let _ = ssdp.send_to(location.as_bytes(), from);
                }
                // A client may disconnect at any time.
                let _ = http.accept().map(|(stream, _)| state.serve(&stream));
            }
        });
        Ok(gateway)
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().unwrap()
    }

    /// Makes the gateway too slow to confirm `action` within any timeout.
    pub(crate) fn stall(&self, action: &'static str) {
        *self.0.stalled_action.lock().unwrap() = Some(action);
    }

    pub(crate) fn fail_next(&self, action: &'static str) {
        *self.0.failing_action.lock().unwrap() = Some(action);
    }

    pub(crate) fn set_down(&self, is_down: bool) {
        self.0.is_down.store(is_down, Ordering::Relaxed);
    }

    /// Returns how often `action` was requested.
    pub(crate) fn count(&self, action: &str) -> usize {
        self.0.requests.lock().unwrap().iter().filter(|request| *request == action).count()
    }

    pub(crate) fn has_refused_with(&self, code: u16) -> bool {
        self.0.refusals.lock().unwrap().contains(&code)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl State {
    fn serve(&self, mut stream: &TcpStream) -> Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<_> =
            reader.by_ref().lines().map_while(|line| line.ok().filter(|line| !line.is_empty())).collect();
        let header = |name| {
            head.iter()
                .filter_map(|line| line.split_once(": "))
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| value)
        };
        let mut request = String::new();
        reader.take(header("content-length").unwrap_or("0").parse()?).read_to_string(&mut request)?;
        let action = header("soapaction").and_then(|action| action.trim_matches('"').rsplit('#').next());
        let is_stalled = action.is_some() && action == *self.stalled_action.lock().unwrap();
        let (status, body) = match action {
            Some(_) if self.is_down.load(Ordering::Relaxed) => return Ok(()),
            Some(action) => self.respond(action, &request),
            None if head.first().is_some_and(|line| line.contains("/device")) => (200, device()),
            None => (200, actions()),
        };
        if is_stalled && status == 200 {
            self.stalled.lock().unwrap().push(stream.try_clone()?);
            return Ok(());
        }
        Ok(write!(
            stream,
            "HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?)
    }

    fn respond(&self, action: &str, request: &str) -> (u16, String) {
        let outcome = self.execute(&mut self.table.lock().unwrap(), action, request);
        let (status, body) = match outcome {
            Ok(values) => (200, element(&format!("{action}Response"), &values)),
            Err(code) => {
                self.refusals.lock().unwrap().push(code);
                let error = element("errorCode", &code.to_string()) + &element("errorDescription", "refused");
                (500, element("Fault/detail/UPnPError", &error))
            }
        };
        self.requests.lock().unwrap().push(action.into());
        (status, element("Envelope/Body", &body))
    }

    /// Returns the output arguments of an action, or its error code.
    fn execute(&self, table: &mut Table, action: &str, request: &str) -> std::result::Result<String, u16> {
        let text =
            |name: &str| request.split_once(&format!("<{name}>")).unwrap().1.split_once('<').unwrap().0;
        let number = |name: &str| text(name).parse::<u16>().unwrap();
        if self.failing_action.lock().unwrap().take_if(|failing| *failing == action).is_some() {
            return Err(501);
        }
        match action {
            "GetExternalIPAddress" => Ok(element("NewExternalIPAddress", "203.0.113.9")),
            READ if !self.quirks.hides_table => {
                let (port, entry) = table.iter().nth(number("NewPortMappingIndex").into()).ok_or(713_u16)?;
                let Entry { target, description, seconds } = entry;
                let values: [&dyn ToString; 8] =
                    [&"", port, &"UDP", &target.port(), &target.ip(), &1, description, seconds];
                Ok(ARGUMENTS
                    .iter()
                    .zip(values)
                    .map(|(name, value)| element(name, &value.to_string()))
                    .collect())
            }
            "DeletePortMapping" => table.remove(&number("NewExternalPort")).map(|_| String::new()).ok_or(714),
            "AddPortMapping" => {
                let (port, seconds) = (number("NewExternalPort"), number("NewLeaseDuration").into());
                let target = SocketAddr::new(
                    text("NewInternalClient").parse().or(Err(402_u16))?,
                    number("NewInternalPort"),
                );
                let conflicts = table.get(&port).is_some_and(|entry| entry.target.ip() != target.ip());
                match self.quirks {
                    Quirks { timed_lease_error: Some(code), .. } if seconds != 0 => Err(code),
                    Quirks { needs_same_port: true, .. } if port != target.port() => Err(724),
                    Quirks { overwrites: false, .. } if conflicts => Err(718),
                    _ => {
                        table.insert(
                            port,
                            Entry { target, description: text("NewPortMappingDescription").into(), seconds },
                        );
                        Ok(String::new())
                    }
                }
            }
            _ => Err(401),
        }
    }
}

/// Wraps `content` in the nested XML elements that `path` names, separated by slashes.
fn element(path: &str, content: &str) -> String {
    path.rsplit('/').fold(content.into(), |inner, name| format!("<{name}>{inner}</{name}>"))
}

fn device() -> String {
    let service = element("serviceType", SERVICE)
        + &element("SCPDURL", "/actions")
        + &element("controlURL", "/control");
    element("root/device/serviceList/service", &service)
}

fn actions() -> String {
    let action = |name, arguments: &[&str]| {
        let argument =
            |name: &&str| element("argument", &(element("name", name) + &element("direction", "in")));
        let arguments: String = arguments.iter().map(argument).collect();
        element("action", &(element("name", name) + &element("argumentList", &arguments)))
    };
    element(
        "scpd/actionList",
        &(action("AddPortMapping", &ARGUMENTS) + &action("DeletePortMapping", &ARGUMENTS[..3])),
    )
}

//! The `doctor` checks of the proxy variables, and of names that only the proxy may be able to resolve.

use peerchannel::diagnostics::Proxy;
use peerchannel::resolver::{HostPort, ResolverUri, parse_resolver_uri};

use super::Finding;

/// Reports the proxy that applies to the directories among `resolvers`, if any. An unusable variable is only
/// a warning, since the proxy is not needed while UDP works.
pub(super) fn examine(resolvers: &[String]) -> Vec<Finding> {
    let directories = resolvers.iter().flat_map(|uri| match parse_resolver_uri(uri) {
        Ok(ResolverUri::Service(addresses)) => addresses,
        _ => Vec::new(),
    });
    let mut findings = Vec::new();
    for host in directories.filter_map(|directory| remote_host(&directory.host)) {
        let ignored =
            Proxy::ignored_in_env(&host).map(|error| Finding::Warn(format!("{error}; it is ignored")));
        let selected = Proxy::from_env(&host).transpose().map(|proxy| match proxy {
            Ok(proxy) => Finding::Ok(format!(
                "{proxy} is well-formed; it is used if a directory does not answer directly"
            )),
            Err(error) => Finding::Warn(error.to_string()),
        });
        for finding in ignored.into_iter().chain(selected) {
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }
    }
    findings
}

/// Tries to reach a directory through its proxy. Returns `None` if no usable proxy applies to it. An error is
/// a clause that names the proxy and its answer.
pub(super) async fn probe(directory: &HostPort) -> Option<Result<(), String>> {
    let host = remote_host(directory)?;
    let probed = Proxy::from_env(&host).ok()??.probe(&host, directory.port()).await;
    Some(probed.map_err(|error| error.proxy_failure().map_or_else(|| error.to_string(), str::to_owned)))
}

/// Returns a directory's name or address, unless it is this machine, to which nodes open no WebSocket.
fn remote_host(directory: &HostPort) -> Option<String> {
    (!directory.is_loopback()).then(|| directory.host())
}

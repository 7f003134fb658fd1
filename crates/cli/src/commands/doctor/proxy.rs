//! The `doctor` check of the proxy variables. It sends no traffic: the check of a mesh tests the proxy itself.

use peerchannel::diagnostics::{Proxy, ProxyUrlError};
use peerchannel::resolver::{HostPort, ResolverUri, parse_resolver_uri};

use super::Finding;

/// Reports the proxy that applies to the directories among `resolvers`, if any. An unusable variable is only
/// a warning, since the proxy is not needed while UDP works.
pub(super) fn examine(resolvers: &[String]) -> Vec<Finding> {
    let directories = resolvers.iter().flat_map(|uri| match parse_resolver_uri(uri) {
        Ok(ResolverUri::Service(addresses)) => addresses,
        _ => Vec::new(),
    });
    let mut findings: Vec<_> = directories
        .filter_map(|directory| proxy_for(&directory.host).transpose())
        .map(|proxy| match proxy {
            Ok(proxy) => Finding::Ok(format!(
                "{proxy} is well-formed; it is used if a directory does not answer directly"
            )),
            Err(error) => Finding::Warn(error.to_string()),
        })
        .collect();
    findings.dedup();
    findings
}

/// Returns whether a proxy resolves the name of this directory, so that this machine need not.
pub(super) fn resolves(directory: &HostPort) -> bool {
    matches!(proxy_for(directory), Ok(Some(proxy)) if proxy.resolves_names())
}

fn proxy_for(directory: &HostPort) -> Result<Option<Proxy>, ProxyUrlError> {
    // Nodes open no WebSocket to their own machine.
    if directory.is_loopback() { Ok(None) } else { Proxy::from_env(&directory.host()) }
}

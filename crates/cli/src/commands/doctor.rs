//! `doctor`: diagnoses this machine and a mesh, and suggests fixes.

mod archives;
mod checks;
mod mesh;
mod network;
mod proxy;

use crate::args::{DoctorArgs, Settings, mesh_of};
use crate::failure::Failure;
use crate::output::say;
use crate::session::hint;
use crate::signals::Stop;

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    /// The check passed.
    Ok(String),
    /// The check found something that works but is degraded. The text suggests a fix.
    Warn(String),
    /// The check failed. The text suggests a fix.
    Fail(String),
}

/// Runs the checks, one line each.
pub(super) async fn run(args: DoctorArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let options = settings.complete(args.options.clone());
    let mut failed = 0;
    let mut tell = |name: &str, finding: Finding| {
        let (mark, text) = match finding {
            Finding::Ok(text) => ("ok  ", text),
            Finding::Warn(text) => ("warn", text),
            Finding::Fail(text) => {
                failed += 1;
                ("FAIL", text)
            }
        };
        say(&format!("{mark}  {name:<12} {text}"))
    };
    tell("sockets", checks::sockets(options.listen))?;
    tell("buffers", checks::buffers())?;
    tell("interfaces", checks::interfaces())?;
    // Multicast matters only for the `lan` resolver, which is the default.
    if options.resolver.is_empty() || options.resolver.iter().any(|uri| uri == "lan") {
        tell("multicast", checks::multicast())?;
    }
    tell("clock", checks::clock())?;
    for path in [&options.identity, &options.password_file].into_iter().flatten() {
        tell("secrets", checks::secret(path))?;
    }
    if options.ca.is_some() && options.crl.is_empty() {
        let text = "no --crl is given: this node admits revoked certificates";
        tell("revocations", Finding::Warn(text.into()))?;
    }
    for uri in &options.resolver {
        tell("resolver", checks::resolver(uri).await)?;
    }
    for finding in proxy::examine(&options.resolver) {
        tell("proxy", finding)?;
    }
    // A configured mesh is not joined unless the command line names it.
    let name = args.mesh.or_else(|| args.options.mesh_name.clone());
    if name.is_none() && args.options.ticket_file.is_none() {
        let advice = match options.mesh_name.as_deref().and_then(mesh_of) {
            Some(mesh) => format!("`{}` checks the configured one", hint::command("doctor", &mesh)),
            None => "`peerchannel doctor MESH --ask-password` checks one".to_owned(),
        };
        tell("mesh", Finding::Ok(format!("not checked: {advice}")))?;
    } else {
        let findings =
            mesh::examine(name.as_deref(), args.options, settings, args.timeout, &mut stop).await?;
        for (name, finding) in findings {
            tell(name, finding)?;
        }
    }
    match failed {
        0 => Ok(()),
        1 => Err(Failure::runtime("1 check failed: see above for what to do")),
        failed => Err(Failure::runtime(format!("{failed} checks failed: see above for what to do"))),
    }
}

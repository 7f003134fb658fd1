//! Code generation for a protobuf service: a proxy, a handler trait and a dispatcher.
//!
//! Only the code that depends on the `.proto` file is generated; everything else is in
//! `peerchannel::service`. See `tests/generated/chat.rs` for an example of the output.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use prost_build::{Comments, Method, Service};

/// Maximum length of a channel name, in bytes (docs/protocol.md section 7).
const CHANNEL_NAME_MAX: usize = 127;

/// A `prost_build` service generator that emits a proxy and a handler trait for each protobuf service.
///
/// [`compile`](crate::compile) uses this generator. It also works in a custom `prost_build::Config`, where it
/// emits `compile_error!` for an unsupported service. Such a configuration must set
/// `prost_path("::peerchannel::prost")`, unless the program depends on `prost` itself.
#[derive(Debug, Default)]
pub struct ServiceGenerator {
    // Errors found in the services so far.
    faults: Rc<RefCell<Vec<String>>>,
}

impl ServiceGenerator {
    /// Creates a generator. There are no options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn faults(&self) -> Rc<RefCell<Vec<String>>> {
        self.faults.clone()
    }
}

impl prost_build::ServiceGenerator for ServiceGenerator {
    fn generate(&mut self, service: Service, text: &mut String) {
        let faults = faults(&service);
        if faults.is_empty() {
            text.push_str(&proxy(&service));
            text.push_str(&handler(&service));
            text.push_str(&calls(&service));
        }
        for fault in faults {
            text.push_str(&format!("compile_error!({fault:?});\n"));
            self.faults.borrow_mut().push(fault);
        }
    }
}

/// Returns the package-qualified name of the service.
fn full_name(service: &Service) -> String {
    if service.package.is_empty() {
        service.proto_name.clone()
    } else {
        format!("{}.{}", service.package, service.proto_name)
    }
}

/// Returns whether a method is one-way: it has no reply and is broadcast to every member.
fn is_one_way(method: &Method) -> bool {
    method.output_proto_type == ".google.protobuf.Empty"
}

/// Returns the errors that prevent generating code for a service.
fn faults(service: &Service) -> Vec<String> {
    let name = full_name(service);
    let mut faults = Vec::new();
    if name.len() > CHANNEL_NAME_MAX {
        faults.push(format!(
            "{name}: the name has {} bytes, the limit for a channel is {CHANNEL_NAME_MAX}: choose a shorter \
             one",
            name.len()
        ));
    }
    // Function names that the generated code reserves.
    let mut taken: BTreeSet<String> =
        ["new", "in_channel", "serve", "serve_in", "missed"].map(String::from).into();
    for method in &service.methods {
        let full = format!("{name}.{}", method.proto_name);
        if method.client_streaming || method.server_streaming {
            faults.push(format!(
                "{full}: streaming methods are not supported; return google.protobuf.Empty and call it for \
                 each message, or use `Channel::open_stream`"
            ));
        }
        let endings: &[&str] = if is_one_way(method) { &[""] } else { &["", "_any", "_all"] };
        for function in endings.iter().map(|ending| format!("{}{ending}", method.name)) {
            if !taken.insert(function.clone()) {
                faults.push(format!("{full}: a function `{function}` already exists: rename the method"));
            }
        }
    }
    faults
}

/// Builds a doc comment from two parts: the comments in the `.proto` file, and then the generator's own text,
/// `ours`.
fn docs(comments: &Comments, ours: &str) -> String {
    let mut text = String::new();
    let comments = Comments { leading_detached: Vec::new(), ..comments.clone() };
    comments.append_with_indent(0, &mut text);
    if !text.is_empty() {
        text.push_str("///\n");
    }
    for line in ours.lines() {
        text.push_str(format!("/// {line}").trim_end());
        text.push('\n');
    }
    text
}

/// Returns the parameter declaration and the argument expression for a method's message. An empty message
/// needs no parameter.
fn parameter(method: &Method) -> (String, &'static str) {
    match method.input_type.as_str() {
        "()" => (String::new(), "&()"),
        input => (format!(", message: &{input}"), "message"),
    }
}

fn proxy(service: &Service) -> String {
    let (name, full) = (&service.name, full_name(service));
    let docs = docs(&service.comments, &format!("Calls `{full}` at the other members."));
    let methods: String = service.methods.iter().map(proxy_method).collect();
    format!(
        r#"
{docs}#[derive(Debug, Clone)]
#[allow(dead_code, unreachable_pub)]
pub struct {name}Proxy(::peerchannel::service::Proxy);

#[allow(dead_code, unreachable_pub)]
impl {name}Proxy {{
    /// The channel of the service, unless another is chosen.
    pub const CHANNEL: &'static str = "{full}";

    /// The service in the channel of its name.
    #[must_use]
    pub fn new(mesh: &::peerchannel::Mesh) -> Self {{
        Self::in_channel(mesh.channel(Self::CHANNEL))
    }}

    /// The service in a channel of one's own choice: a room, a table.
    #[must_use]
    pub const fn in_channel(channel: ::peerchannel::Channel) -> Self {{
        Self(::peerchannel::service::Proxy::new(channel))
    }}
{methods}}}
"#
    )
}

fn proxy_method(method: &Method) -> String {
    let Method { name, proto_name, output_type, comments, .. } = method;
    let (parameter, message) = parameter(method);
    if is_one_way(method) {
        let docs = docs(
            comments,
            "Reaches every member; see `peerchannel::Channel::publish`.\n\n# Errors\n\
             `PublishError`; nothing was sent then.",
        );
        return format!(
            r#"
{docs}pub async fn {name}(&self{parameter})
    -> ::core::result::Result<::peerchannel::Published, ::peerchannel::PublishError>
{{
    self.0.tell("{proto_name}", {message}).await
}}
"#
        );
    }
    let one = docs(comments, "Asks one member; see `peerchannel::Channel::request`.");
    format!(
        r#"
{one}pub fn {name}(&self, member: ::peerchannel::NodeId{parameter}) -> ::peerchannel::Request<{output_type}> {{
    self.0.ask(member, "{proto_name}", {message})
}}

/// Asks one free member; see `peerchannel::Channel::request_any`.
pub fn {name}_any(&self{parameter}) -> ::peerchannel::RequestAny<{output_type}> {{
    self.0.ask_any("{proto_name}", {message})
}}

/// Asks every member; see `peerchannel::Channel::request_all`.
pub fn {name}_all(&self{parameter}) -> ::peerchannel::RequestAll<{output_type}> {{
    self.0.ask_all("{proto_name}", {message})
}}
"#
    )
}

fn handler(service: &Service) -> String {
    let (name, full) = (&service.name, full_name(service));
    let docs = docs(&service.comments, &format!("What this node does when others call `{full}`."));
    let methods: String = service.methods.iter().map(handler_method).collect();
    format!(
        r#"
{docs}#[allow(dead_code, unreachable_pub)]
pub trait {name}Handler: ::core::marker::Sized + ::core::marker::Send + ::core::marker::Sync + 'static {{
{methods}
    /// Calls that do not arrive: they are lost, or of another release. Writes them to the log.
    fn missed(&self, missed: ::peerchannel::service::Missed) {{
        missed.log();
    }}

    /// Serves from now on, until the mesh is left or the future dropped: spawn it.
    fn serve(
        self,
        mesh: &::peerchannel::Mesh,
    ) -> impl ::core::future::Future<Output = ()> + ::core::marker::Send + use<Self> {{
        self.serve_in(&mesh.channel({name}Proxy::CHANNEL))
    }}

    /// Serves in a channel of one's own choice.
    fn serve_in(
        self,
        channel: &::peerchannel::Channel,
    ) -> impl ::core::future::Future<Output = ()> + ::core::marker::Send + use<Self> {{
        ::peerchannel::service::serve(channel, {name}Calls(self))
    }}
}}
"#
    )
}

fn handler_method(method: &Method) -> String {
    let Method { name, input_type, output_type, comments, .. } = method;
    let parameter = if input_type == "()" { String::new() } else { format!(", message: {input_type}") };
    let (ours, output) = if is_one_way(method) {
        ("Handles a call to all members. The next call waits until this one is handled.", "()".to_owned())
    } else {
        let failure = "::peerchannel::service::Failure";
        (
            "Handles a request to this member. The future is dropped when the caller stops waiting.",
            format!("::core::result::Result<{output_type}, {failure}>"),
        )
    };
    let docs = docs(comments, ours);
    format!(
        r#"
{docs}fn {name}(&self, from: ::peerchannel::service::Caller{parameter})
    -> impl ::core::future::Future<Output = {output}> + ::core::marker::Send;
"#
    )
}

/// Generates the dispatcher, which routes incoming calls to the methods of the service's handler trait.
fn calls(service: &Service) -> String {
    let name = &service.name;
    let arm = |method: &Method| {
        let Method { name, proto_name, input_type, .. } = method;
        let (pattern, arguments) =
            if input_type == "()" { ("(from, ())", "from") } else { ("(from, message)", "from, message") };
        let call = format!("self.0.{name}({arguments}).await");
        let result = if is_one_way(method) {
            format!("{call};\nOk(())")
        } else {
            format!("Ok(::peerchannel::service::reply(&{call}?))")
        };
        format!("\"{proto_name}\" => {{\nlet {pattern} = call.read()?;\n{result}\n}}\n")
    };
    let function = |signature: &str, tell: bool, unknown: &str| {
        let arms: String =
            service.methods.iter().filter(|method| is_one_way(method) == tell).map(arm).collect();
        if arms.is_empty() {
            return arms;
        }
        format!("async fn {signature} {{\nmatch call.method() {{\n{arms}_ => Err({unknown}),\n}}\n}}\n")
    };
    let told = function(
        "told(&self, call: ::peerchannel::service::Call) -> \
         ::core::result::Result<(), ::peerchannel::service::Missed>",
        true,
        "call.unknown()",
    );
    let asked = function(
        "asked(&self, call: ::peerchannel::service::Call) -> \
         ::core::result::Result<::peerchannel::Bytes, ::peerchannel::service::Failure>",
        false,
        "call.unknown().into()",
    );
    format!(
        r#"
struct {name}Calls<H>(H);

impl<H: {name}Handler> ::peerchannel::service::Service for {name}Calls<H> {{
    {told}
    {asked}
    fn missed(&self, missed: ::peerchannel::service::Missed) {{
        self.0.missed(missed);
    }}
}}
"#
    )
}

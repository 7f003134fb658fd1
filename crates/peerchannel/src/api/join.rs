//! The [`Join`] builder and its options.

mod entry;
mod start;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use peerchannel_mesh::{Filter, Role};
use peerchannel_resolver::Resolver;
use peerchannel_security::{AdmissionRule, Applicant, Identity, MemberCredential};
use peerchannel_transport::{CongestionControl, DatagramSocket};
use peerchannel_wire::{Features, Ticket};
use zeroize::Zeroizing;

use super::credential::Credential;
use super::member::MemberOption;
use super::mesh::Mesh;
use super::node::NodeOptions;
use crate::credentials::CertificateFiles;
use crate::driver::ResolverChoice;
use crate::net::{LocalNode, WebSocketOptions};
use crate::platform::Cache;
use crate::types::{Config, JoinError, StoreOptions};

/// A builder for joining a mesh: set options, then `.await` it.
///
/// Choose [`password`](Self::password), [`certificate`](Self::certificate), both, a
/// [`member_file`](Self::member_file), or [`open`](Self::open); every other option has a default. The join succeeds even if no other node is found: the node keeps
/// searching until it leaves, and reports its progress as [`MeshEvent`](crate::MeshEvent)s.
///
/// In the examples, `loopback` is `127.0.0.1:0`, and `ann` is a member of the open mesh "kitchen". On a LAN,
/// omit [`listen`](Self::listen) and [`resolver`](Self::resolver).
///
/// # Errors
/// Awaiting it fails with [`JoinError`] if an option is missing, invalid or in conflict with another, or the
/// node cannot start.
///
/// # Examples
/// ```
#[doc = doctest_setup!()]
/// let mesh = peerchannel::Mesh::join("kitchen")
///     .password("violet anchor tundra pickle orbit lamp")
///     .name("ann")
///     .listen(loopback)
///     .resolver("none")
///     .await?;
/// assert_eq!(mesh.name().as_str(), "ann");
/// # Ok(()) }
/// ```
#[must_use = "a join does nothing until it is awaited"]
pub struct Join {
    mesh: String,
    literal_name: bool,
    node: Option<LocalNode>,
    options: NodeOptions,
    // The first node-level option that was set. Setting one is an error when joining on an existing node.
    first_node_option: Option<&'static str>,
    credential: Credential,
    cache: Option<Cache>,
    rule: Option<AdmissionRule>,
    resolvers: Vec<ResolverChoice>,
    name: String,
    filter: Option<Box<dyn Filter>>,
    config: Config,
    echo: Option<bool>,
    standalone: bool,
    role: Role,
    store: Option<StoreOptions>,
    outbox: Option<StoreOptions>,
}

impl Join {
    pub(crate) fn new(mesh: String, node: Option<LocalNode>) -> Self {
        let (mesh, resolvers) = match mesh.parse::<Ticket>() {
            Ok(ticket) => (ticket.facts().mesh.to_string(), vec![ResolverChoice::Ticket(mesh)]),
            Err(_) => (mesh, Vec::new()),
        };
        Self {
            mesh,
            literal_name: false,
            node,
            options: NodeOptions::new(),
            first_node_option: None,
            credential: Credential::default(),
            cache: None,
            rule: None,
            resolvers,
            name: String::new(),
            filter: None,
            config: Config::default(),
            echo: None,
            standalone: false,
            role: Role::Auto,
            store: None,
            outbox: None,
        }
    }

    /// Uses the mesh name verbatim, as release 0.1.0 does.
    ///
    /// Default: the name is [normalized](crate::MeshName::normalized), unless an existing mesh already uses the
    /// unnormalized spelling. The node detects such a mesh from a ticket, from its stored state, or by
    /// querying the resolvers for up to 4 s (14 s with the DHT).
    pub fn literal_name(mut self) -> Self {
        self.literal_name = true;
        self
    }

    /// Sets the mesh password, which is normalized by RFC 8265 and not trimmed. Nodes with different
    /// passwords refuse each other, and the handshake allows no offline guessing. A password with an
    /// estimated strength below 40 bits is rejected: use six random words. Default: none.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// use peerchannel::error::JoinError;
    ///
    /// let join = || Mesh::join("kitchen").listen(loopback).resolver("none");
    /// assert!(join().password("violet anchor tundra pickle orbit lamp").await.is_ok());
    /// assert!(matches!(join().password("secret").await, Err(JoinError::Password(_))));
    /// # Ok(()) }
    /// ```
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.credential.password = Some(Zeroizing::new(password.into()));
        self
    }

    /// Accepts a password that is easy to guess, for demos and closed networks. This option cannot be
    /// combined with the DHT resolver, because the DHT's public records would allow offline guessing.
    /// Default: such a password is rejected.
    pub fn allow_weak_password(mut self) -> Self {
        self.credential.allow_weak_password = true;
        self
    }

    /// Remembers the key of a password file, so that the next run of a short-lived program joins in
    /// milliseconds; see [`Cache`]. Only a node with [`Role::Transient`] uses it. Default: nothing is cached.
    pub fn cache(mut self, cache: Cache) -> Self {
        self.cache = Some(cache);
        self
    }

    /// Joins a mesh that requires a certificate from one of its CAs. This node's name is taken from its
    /// certificate, and all members see each other's verified names.
    ///
    /// Combined with [`password`](Self::password), both are required. Meshes of the same name are separate if
    /// they require different kinds of credential: a password, a certificate, or both. Default: none.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(certificates)]
    /// # use peerchannel::Mesh;
    /// use peerchannel::security::CertificateFiles;
    ///
    /// let [ca, certificate, key] = ["ca.pem", "ann.pem", "ann.key"].map(|file| folder.join(file));
    /// let files = CertificateFiles::new(ca, certificate, key);
    /// let mesh = Mesh::join("plant").certificate(files).listen(loopback).resolver("none").await?;
    /// assert_eq!(mesh.name().as_str(), "ann");
    /// # Ok(()) }
    /// ```
    pub fn certificate(mut self, files: CertificateFiles) -> Self {
        self.credential.certificate = Some(files);
        self
    }

    /// Joins as the enrolled member in a file, which is updated when its certificate is renewed. If there is none, a
    /// ticket from [`Mesh::invite_member`] creates it. Expulsions are kept beside it, in `PATH.expulsions`.
    ///
    /// Default: none; a ticket that enrolls then gives a credential that is only in memory.
    pub fn member_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.credential.member = Some(MemberOption::File(path.into()));
        self
    }

    /// Joins as an enrolled member, like [`member_file`](Self::member_file), but stores nothing. Default: none.
    pub fn member(mut self, credential: MemberCredential) -> Self {
        self.credential.member = Some(MemberOption::Credential(Box::new(credential)));
        self
    }

    /// Skips the checks of this node's own rights, to test that other members enforce them.
    #[doc(hidden)]
    pub fn ignore_own_rights(mut self) -> Self {
        self.credential.ignores_own_rights = true;
        self
    }

    /// Sets an additional admission check: a node with the mesh's credential is admitted only if `admits`
    /// returns `true`. The check applies to both incoming and outgoing links. Other members may admit a node
    /// that this one declines. In a mesh without certificates, the declined node's messages then still arrive
    /// through those members. In a mesh with certificates, this node rejects the messages too.
    ///
    /// The function is called during each admission, so it must be fast. A panic counts as `false`.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::Mesh;
    /// let trusted = ann.node_id();
    /// let bob = Mesh::join("kitchen")
    ///     .open()
    ///     .admit_if(move |applicant| applicant.node == trusted)
    ///     .listen(loopback)
    ///     .resolver(format!("static:{}", ann.local_address()))
    ///     .await?;
    /// bob.wait_online().await?;
    /// assert_eq!(bob.status().await?.neighbors[0].node, trusted);
    /// # Ok(()) }
    /// ```
    pub fn admit_if(mut self, admits: impl Fn(&Applicant) -> bool + Send + Sync + 'static) -> Self {
        self.rule = Some(AdmissionRule::new(admits));
        self
    }

    /// Joins a mesh without a credential: anyone who knows its name can join. It is separate from a password
    /// mesh of the same name.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// let join = || Mesh::join("kitchen").listen(loopback).resolver("none");
    /// assert!(join().open().await.is_ok());
    /// assert!(join().await.is_err(), "there is no default credential");
    /// # Ok(()) }
    /// ```
    pub fn open(mut self) -> Self {
        self.credential.open = true;
        self
    }

    /// Loads the node's identity from a file, which is created if it is missing and locked while in use. By
    /// default the node gets a new identity for each process.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// # let folder = tempfile::tempdir()?;
    /// let file = folder.path().join("ann.key");
    /// let mesh = Mesh::join("kitchen").open().listen(loopback).resolver("none").identity(&file).await?;
    /// assert!(file.exists()); // the next run has the same node id
    /// # mesh.leave().await;
    /// # Ok(()) }
    /// ```
    pub fn identity(mut self, path: impl Into<PathBuf>) -> Self {
        self.options = self.options.identity(path);
        self.mark_node_option("identity")
    }

    /// Sets the folder for the node's persistent state; see [`NodeOptions::state_folder`] for its content and
    /// default.
    pub fn state_folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.options = self.options.state_folder(folder);
        self.mark_node_option("state_folder")
    }

    /// Sets an identity that the program stores itself. Default: a new identity for each process.
    ///
    /// Without an identity file, the node derives its epoch (the number of each join) from the wall clock. If
    /// the clock is set back before a restart, the new epoch may be too low. The node then rejoins with an
    /// epoch above the last one that the mesh knows.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// let identity = peerchannel::security::Identity::generate();
    /// let id = identity.node_id();
    /// let mesh = Mesh::join("lab").open().listen(loopback).resolver("none").identity_key(identity).await?;
    /// assert_eq!(mesh.node_id(), id);
    /// # Ok(()) }
    /// ```
    pub fn identity_key(mut self, identity: Identity) -> Self {
        self.options = self.options.identity_key(identity);
        self.mark_node_option("identity_key")
    }

    /// Adds a [`Ticket`] or its text, which names the mesh and some of its nodes. The mesh's credential is
    /// still needed, unless the ticket was made [to admit](Mesh::admit_by_ticket). May be called repeatedly.
    /// Default: none.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::Mesh;
    /// let ticket = ann.invite(None).await?;
    /// let bob = Mesh::join("kitchen").open().listen(loopback).ticket(ticket).await?;
    /// assert_eq!(bob.wait_members().await?.len(), 2);
    /// # Ok(()) }
    /// ```
    pub fn ticket(mut self, ticket: impl Into<String>) -> Self {
        self.resolvers.push(ResolverChoice::Ticket(ticket.into()));
        self
    }

    /// Adds a source of peer addresses, as a [`ResolverUri`](crate::resolver::ResolverUri) or its text:
    /// `lan`, `static:ADDR[,ADDR...]`, `ticket:TICKET`, `service:[NODEKEY@|NAME@]ADDR[,...]`, the `ws://` or
    /// `wss://` URL of a member, or `none` for a first node whose address the others know. The cargo features `dns` and `dht` add
    /// `dns:NAME[:PORT][@SERVER]` and `dht[:ADDR,...]`, the BitTorrent DHT. May be called repeatedly, and all
    /// resolvers are queried. The default is `lan`, or only the tickets if any were given.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::Mesh;
    /// let at_ann = format!("static:{}", ann.local_address());
    /// let bob = Mesh::join("kitchen").open().listen(loopback).resolver(at_ann).await?;
    /// assert_eq!(bob.wait_members().await?.len(), 2);
    /// # Ok(()) }
    /// ```
    pub fn resolver(mut self, uri: impl Into<String>) -> Self {
        self.resolvers.push(ResolverChoice::Uri(uri.into()));
        self
    }

    /// Adds a custom resolver. May be called repeatedly, and combined with other resolvers. Default: none.
    pub fn custom_resolver(mut self, resolver: impl Resolver) -> Self {
        self.resolvers.push(ResolverChoice::Custom(Arc::new(resolver)));
        self
    }

    /// Sets the UDP address to listen on, such as `127.0.0.1:4000`; port 0 picks a free port. Default: a free
    /// port on all interfaces.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// let mesh = Mesh::join("kitchen").open().listen("127.0.0.1:0".parse()?).resolver("none").await?;
    /// assert_ne!(mesh.local_address().port(), 0);
    /// # Ok(()) }
    /// ```
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.options = self.options.listen(address);
        self.mark_node_option("listen")
    }

    /// Replaces the operating system's socket with a custom one, such as a proxy, a tunnel or a simulated
    /// network. See [`NodeOptions::socket`]. Default: a UDP socket.
    pub fn socket(mut self, socket: impl DatagramSocket) -> Self {
        self.options = self.options.socket(socket);
        self.mark_node_option("socket")
    }

    /// Sets a custom wall clock; see [`NodeOptions::wall_clock`]. Default: the system clock.
    pub fn wall_clock(mut self, now: impl Fn() -> std::time::SystemTime + Send + Sync + 'static) -> Self {
        self.options = self.options.wall_clock(now);
        self.mark_node_option("wall_clock")
    }

    /// Adds an address to advertise to other nodes, such as a forwarded port. May be called repeatedly.
    /// Default: the interface addresses.
    pub fn advertise(mut self, address: SocketAddr) -> Self {
        self.options = self.options.advertise(address);
        self.mark_node_option("advertise")
    }

    /// Sets the optional protocol features that this node offers; see [`NodeOptions::offer`]. Default: all.
    pub fn offer(mut self, features: Features) -> Self {
        self.options = self.options.offer(features);
        self.mark_node_option("offer")
    }

    /// Sets the congestion control algorithm; see [`NodeOptions::congestion_control`]. Default:
    /// [`CongestionControl::LossTolerant`].
    pub fn congestion_control(mut self, algorithm: CongestionControl) -> Self {
        self.options = self.options.congestion_control(algorithm);
        self.mark_node_option("congestion_control")
    }

    /// Sets whether this node relays for members behind NATs; see [`NodeOptions::relay_for_others`]. Default:
    /// yes, unless the node uses low-power connections.
    pub fn relay_for_others(mut self, relays: bool) -> Self {
        self.options = self.options.relay_for_others(relays);
        self.mark_node_option("relay_for_others")
    }

    /// Lets browsers join through this node; see [`NodeOptions::websocket`]. Default: no listener.
    pub fn websocket(mut self, options: WebSocketOptions) -> Self {
        self.options = self.options.websocket(options);
        self.mark_node_option("websocket")
    }

    /// Sets whether this node requests a port mapping; see [`NodeOptions::port_mapping`]. Default: no.
    #[cfg(feature = "port-mapping")]
    pub fn port_mapping(mut self, maps: bool) -> Self {
        self.options = self.options.port_mapping(maps);
        self.mark_node_option("port_mapping")
    }

    /// Sets this node's display name: at most 64 bytes of UTF-8, not necessarily unique. Default: none, and
    /// the first digits of the node id are shown.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the propagation filter, which decides once per message whether it is delivered here and whether
    /// it is forwarded. It runs for every message, so it must be fast. Default: all are delivered and
    /// forwarded.
    pub fn filter(mut self, filter: impl Filter + 'static) -> Self {
        self.filter = Some(Box::new(filter));
        self
    }

    /// Sets the node's configuration for this mesh. Default: [`Config::default`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// let mut config = peerchannel::Config::default();
    /// config.mesh.max_message = 4096;
    /// let mesh = Mesh::join("kitchen").open().listen(loopback).resolver("none").config(config).await?;
    /// assert!(mesh.channel("chat").publish(vec![0; 5000]).await.is_err());
    /// # Ok(()) }
    /// ```
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets whether this node's messages are also delivered to its own subscriptions. Default: as in the
    /// configuration, where it is off.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::{Incoming, Mesh};
    /// let mesh = Mesh::join("kitchen").open().listen(loopback).resolver("none").echo(true).await?;
    /// let mut inbox = mesh.channel("chat").subscribe();
    /// mesh.channel("chat").publish("hello").await?;
    ///
    /// let message = inbox.next().await.and_then(Incoming::message).expect("a message");
    /// assert!(message.own);
    /// # Ok(()) }
    /// ```
    pub fn echo(mut self, echo: bool) -> Self {
        self.echo = Some(echo);
        self
    }

    /// Lets the node work as a mesh of one, as a broker must. Default: as in the configuration, where it is off.
    ///
    /// While no neighbor is a custodian, the node commits its messages itself, and a [store](Self::store)
    /// archives them at once instead of queueing them in its outbox. History, latest values and consumer groups
    /// do not wait for a neighbor, so right after the join they may miss what the mesh has.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// let mesh = Mesh::join("kitchen").open().listen(loopback).resolver("none").standalone().await?;
    /// mesh.channel("chat").publish("hello").await?.committed().await?;
    /// # Ok(()) }
    /// ```
    pub fn standalone(mut self) -> Self {
        self.standalone = true;
        self
    }

    /// Sets whether other members may rely on this node to retain their messages. A short-lived program that
    /// also subscribes should choose [`Role::Transient`]. Default: [`Role::Auto`], which makes the node a
    /// custodian while it subscribes, answers requests or accepts streams.
    ///
    /// A transient node begins as a client of one member, which spares the others its join. Readers get its messages
    /// after those of its earlier runs, which it records in the [state folder](Self::state_folder).
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use std::time::Duration;
    /// # use peerchannel::Mesh;
    /// use peerchannel::membership::Role;
    ///
    /// let at_ann = format!("static:{}", ann.local_address());
    /// let job = Mesh::join("kitchen").open().listen(loopback).resolver(at_ann).role(Role::Transient).await?;
    /// job.channel("log").publish("backup done").await?;
    /// assert!(job.leave_within(Duration::from_secs(30)).await.is_ok());
    /// # Ok(()) }
    /// ```
    pub fn role(mut self, role: Role) -> Self {
        self.role = role;
        self
    }

    /// Stores messages on disk, in a folder that is created if it is missing and locked while in use.
    /// Default: memory only.
    ///
    /// The node becomes an *archive*: it stores every channel (up to 10 GiB), fetches the messages it has
    /// missed, and serves [history](crate::Subscription::history) to all members. It also gets an
    /// [outbox](Self::outbox). A node with [`Role::Transient`] has only the outbox.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use peerchannel::Mesh;
    /// # let folder = tempfile::tempdir()?;
    /// let archive = Mesh::join("kitchen").open().listen(loopback).resolver("none").store(&folder).await?;
    /// assert!(archive.store_status().is_some());
    /// # archive.leave().await;
    /// # Ok(()) }
    /// ```
    pub fn store(self, folder: impl AsRef<Path>) -> Self {
        self.store_with(StoreOptions::new(folder))
    }

    /// Stores messages like [`store`](Self::store), with a choice of channels and limits. Default: memory
    /// only.
    pub fn store_with(mut self, options: StoreOptions) -> Self {
        self.store = Some(options);
        self
    }

    /// Stores only this node's unsent messages, in a folder that is created if it is missing and locked while
    /// in use. It cannot be combined with a [`store`](Self::store), which includes an outbox. Default: none.
    ///
    /// While the node has no neighbor, `publish` syncs each message to disk before it returns. The node sends
    /// the message once it has a neighbor, in this run of the program or a later one, and does not duplicate
    /// it. For a limit other than 1 GiB, use [`StoreOptions::outbox_only`]. See [`Mesh::flush_outbox`] for an
    /// example.
    pub fn outbox(mut self, folder: impl AsRef<Path>) -> Self {
        self.outbox = Some(StoreOptions::new(folder).outbox_only());
        self
    }

    fn mark_node_option(mut self, option: &'static str) -> Self {
        self.first_node_option.get_or_insert(option);
        self
    }
}

impl IntoFuture for Join {
    type Output = Result<Mesh, JoinError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Joins the mesh. Deriving a key from the password takes about 0.2 s. Dropping the future cancels the
    /// join.
    ///
    /// # Errors
    /// [`JoinError`]; a failed join leaves no state behind.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(start::start(self))
    }
}

impl fmt::Debug for Join {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Join").field("mesh", &self.mesh).field("name", &self.name).finish_non_exhaustive()
    }
}

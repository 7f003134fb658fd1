//! The options of `init`.

use std::ffi::OsString;

use clap::Args;
use peerchannel::ChannelPattern;

use super::mesh::MeshOptions;
use super::mqtt::MqttOptions;

/// Arguments of `init`.
#[derive(Debug, Args)]
#[command(after_help = "\
With a name, creates that mesh and makes this machine its owner. With a ticket from --invite, joins the mesh.
Either way it writes the default configuration file, so that `pub`, `sub` and `members` need no options.
Other mesh options, such as --resolver, are saved there. With --password-file, certificates or --open, it uses
that credential instead of creating one.

It overwrites nothing, so run it again to add a service or to invite more machines. The service is a systemd
unit: of the system for root, and otherwise of the user.

Examples:
  peerchannel init home --keep '#,age=30d' --invite kitchen --invite garage
  peerchannel init TICKET
  peerchannel init --invite cellar
  peerchannel init --mqtt
  peerchannel init ops --password-file ops.pass --resolver 192.0.2.7:4555")]
pub(crate) struct InitArgs {
    /// The name of a new mesh, or a ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// Print the line that joins a machine of this name with all rights, and wait until it has joined (repeatable)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) invite: Vec<String>,
    /// Run an archive as a service; --keep and --store imply it
    #[arg(long)]
    pub(crate) archive: bool,
    /// Run an archive that is also an MQTT broker as a service; --mqtt-listen and --mosquitto-conf imply it
    #[arg(long)]
    pub(crate) mqtt: bool,
    /// Encrypt these channels of a new mesh for their readers (repeatable); this cannot be changed later
    #[arg(long, value_name = "PATTERN")]
    pub(crate) seal: Vec<ChannelPattern>,
    #[command(flatten)]
    pub(crate) broker: MqttOptions,
    /// The options in `broker` as they were typed, with absolute paths.
    #[arg(skip)]
    pub(crate) broker_words: Vec<OsString>,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

impl InitArgs {
    pub(crate) const fn has_broker(&self) -> bool {
        self.mqtt || !self.broker_words.is_empty()
    }

    pub(crate) const fn has_service(&self) -> bool {
        self.has_broker() || self.archive || self.options.store.is_some() || !self.options.keep.is_empty()
    }
}

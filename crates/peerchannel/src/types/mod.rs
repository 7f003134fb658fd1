//! Plain values: configuration, messages, events, status reports and errors.
//!
//! This is the lowest layer, and almost everything in it is public API. It holds no shared state, does no
//! I/O other than logging, and does not use tokio.

mod channel_list;
mod codes;
mod config;
mod diagnostics;
mod error;
mod events;
mod find_error;
mod general_error;
mod incoming;
mod incomplete;
mod leave;
mod log;
pub(crate) mod log_target;
mod member_role;
mod message;
mod network;
mod pattern_hint;
mod permission_error;
mod quantity;
mod refusal;
mod request_error;
mod settings;
mod status;
mod store;

pub use self::channel_list::{ChannelInfo, ChannelList};
pub use self::config::Config;
pub use self::diagnostics::DiagnosticsError;
pub use self::error::{
    BanError, CertificateFileError, ChangePasswordError, CommitError, DeliveryError, DirectError,
    EnrollError, HistoryError, InviteError, JoinError, Left, MemberFileError, MetadataError, PublishError,
    ReloadError, RevokeError, StartError, StreamError,
};
pub use self::events::{MeshEvent, neighbor_loss_text};
pub use self::find_error::FindMemberError;
pub use self::general_error::{Error, Result};
pub use self::incoming::Incoming;
pub use self::incomplete::Incomplete;
pub use self::leave::{FlushError, LeaveError};
pub use self::member_role::{MemberRole, ParseRoleError};
pub use self::message::{Direct, Gap, IncomingDirect, Lane, Message, Printable};
pub use self::network::{NetworkReport, PathReport, RelayInfo};
pub use self::pattern_hint::PatternHint;
pub use self::permission_error::{ExpelError, InviteMemberError, ReinstateError, SetRightsError};
pub use self::quantity::{ParseQuantityError, parse_duration, parse_size};
pub use self::refusal::{CertificateRefusal, Refusal, TicketRefusal};
pub use self::request_error::{ReplyError, RequestError};
pub use self::settings::{Setting, SettingError, SettingKey, SettingValue};
pub use self::status::{
    Ban, MemberInfo, MeshSize, MeshStats, NeighborInfo, Reached, ResolverInfo, RosterStats, SealingStats,
    Status,
};
pub use self::store::{StoreId, StoreOptions, StoreStats, StoreStatus, StoredError};

pub(crate) use self::message::Author;
pub(crate) use self::pattern_hint::HintLog;

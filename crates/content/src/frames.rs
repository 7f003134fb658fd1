//! The wire format of content sharing: notices published in the channel, and frames on a stream to one
//! member.

use std::io;

use bytes::{Bytes, BytesMut};
use prost::{Message, Oneof};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::disk::{self, Attributes};
use crate::info::{Info, Kind, ObjectId, PIECE, PIECES_MAX};
use crate::names::Original;
use crate::offer::{Offer, Receipt};
use crate::permissions::{MODE_BITS, Modes};
use crate::stamp::OfferId;

/// Maximum size of a stream frame: a piece with its proof, or a bitmap of all pieces.
const FRAME_MAX: usize = PIECE as usize + 64 * 1024;

const _: () = assert!(PIECES_MAX / 8 + 64 < FRAME_MAX as u64);

/// Maximum memory allocated for a frame before its body has arrived.
const READ_AT_ONCE: usize = 64 * 1024;

/// The wire form of an offer.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct InfoFrame {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) id: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) size: u64,
    #[prost(string, tag = "3")]
    pub(crate) name: String,
    /// The id that distinguishes this offer from others of the same content. Version 0.1.0 does not send it.
    #[prost(fixed64, optional, tag = "4")]
    pub(crate) offer: Option<OfferId>,
    /// Modification time in nanoseconds since the Unix epoch.
    #[prost(sint64, optional, tag = "5")]
    pub(crate) modified: Option<i64>,
    #[prost(bool, tag = "6")]
    pub(crate) executable: bool,
    /// The permission bits of the file or folder. Versions up to 0.2.0 ignore this field and the later ones.
    #[prost(uint32, optional, tag = "7")]
    pub(crate) mode: Option<u32>,
    /// The runs of a folder's [`Modes`].
    #[prost(uint32, repeated, tag = "8")]
    pub(crate) modes: Vec<u32>,
    /// The time at which the offer was first made, in nanoseconds since the Unix epoch.
    #[prost(sint64, optional, tag = "9")]
    pub(crate) offered: Option<i64>,
    /// Whether the publisher also offers a newer version of this name.
    #[prost(bool, tag = "10")]
    pub(crate) superseded: bool,
    /// The [`Original`] of a name that was sanitized.
    #[prost(fixed64, optional, tag = "11")]
    pub(crate) original: Option<u64>,
}

/// A file, folder or symbolic link in the index of a folder object.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EntryFrame {
    /// The parent folder: 0 for the offered folder itself, otherwise the 1-based position of an earlier
    /// entry.
    #[prost(uint32, tag = "1")]
    pub(crate) parent: u32,
    /// One path component.
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// A [`Kind`].
    #[prost(uint32, tag = "3")]
    pub(crate) kind: u32,
    #[prost(uint64, tag = "4")]
    pub(crate) size: u64,
    #[prost(sint64, optional, tag = "5")]
    pub(crate) modified: Option<i64>,
    #[prost(bool, tag = "6")]
    pub(crate) executable: bool,
    /// The target of a symbolic link. The entry is then a file whose content is the target, and version 0.2.0
    /// stores it as such.
    #[prost(string, optional, tag = "7")]
    pub(crate) link: Option<String>,
}

/// A message published in the channel.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Notice {
    #[prost(oneof = "News", tags = "1, 2, 3, 5, 6")]
    pub(crate) news: Option<News>,
    /// The ids of the offers that a `Fetching`, `Has` or `Declines` notice answers.
    #[prost(fixed64, repeated, tag = "4")]
    pub(crate) offers: Vec<OfferId>,
    /// Whether the publisher of a `Has` notice creates symbolic links.
    #[prost(bool, tag = "7")]
    pub(crate) creates_links: bool,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum News {
    /// The publisher offers this file to all members.
    #[prost(message, tag = "1")]
    Offer(InfoFrame),
    /// The publisher is fetching the object with this key (id and size), and serves the pieces it has.
    #[prost(bytes = "bytes", tag = "2")]
    Fetching(Bytes),
    /// The publisher has the complete object with this key.
    #[prost(bytes = "bytes", tag = "3")]
    Has(Bytes),
    /// The publisher offers a folder to all members.
    ///
    /// Folders have their own protobuf tag for compatibility with version 0.1.0. That version ignores this
    /// tag, whereas it would store a folder announced by `Offer` as a plain file.
    #[prost(message, tag = "5")]
    OfferFolder(InfoFrame),
    /// The publisher will not store the object. Version 0.1.0 ignores this tag.
    #[prost(message, tag = "6")]
    Declines(DeclinesFrame),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeclinesFrame {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    /// A [`Refusal`](crate::refusal::Refusal).
    #[prost(int32, tag = "2")]
    pub(crate) refusal: i32,
}

#[derive(Clone, PartialEq, Message)]
struct Frame {
    #[prost(oneof = "FrameBody", tags = "1, 2, 3, 4, 5, 6, 7, 9, 10")]
    content: Option<FrameBody>,
    /// The ids of the offers that a receiver has stored. Only set in its final `Pieces` frame.
    #[prost(fixed64, repeated, tag = "8")]
    offers: Vec<OfferId>,
    /// Whether that receiver creates symbolic links.
    #[prost(bool, tag = "11")]
    creates_links: bool,
}

/// The body of a stream frame.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum FrameBody {
    /// Opens a stream: requests the object with this key.
    #[prost(bytes = "bytes", tag = "1")]
    Fetch(Bytes),
    /// Opens a stream: offers a file to the recipient.
    #[prost(message, tag = "2")]
    Offer(InfoFrame),
    /// A bitmap of the pieces that the frame's sender has. The downloading side sends a full bitmap to
    /// confirm completion.
    #[prost(bytes = "bytes", tag = "3")]
    Pieces(Bytes),
    /// Announces a newly available piece.
    #[prost(uint64, tag = "4")]
    Have(u64),
    /// Requests a piece.
    #[prost(uint64, tag = "5")]
    Want(u64),
    /// Carries a requested piece.
    #[prost(message, tag = "6")]
    Piece(PieceFrame),
    /// Rejects a fetch: try another member, or retry later.
    #[prost(message, tag = "7")]
    Busy(()),
    /// The first frame of a stream on which the sender offers a folder to the recipient. A recipient that
    /// runs version 0.1.0 closes the stream.
    #[prost(message, tag = "9")]
    OfferFolder(InfoFrame),
    /// Declines an offer with a [`Refusal`](crate::refusal::Refusal) code. A sender that runs version 0.1.0
    /// does not know this frame, and closes the stream.
    #[prost(int32, tag = "10")]
    Declines(i32),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PieceFrame {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// The piece in bao encoding: the BLAKE3 tree hashes that prove it, followed by its bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) encoded: Bytes,
}

impl News {
    pub(crate) fn offer(offer: &Offer) -> Self {
        match offer.info.kind {
            Kind::File => Self::Offer(offer.into()),
            Kind::Folder => Self::OfferFolder(offer.into()),
        }
    }
}

impl FrameBody {
    pub(crate) fn offer(offer: &Offer) -> Self {
        match offer.info.kind {
            Kind::File => Self::Offer(offer.into()),
            Kind::Folder => Self::OfferFolder(offer.into()),
        }
    }
}

impl From<&Offer> for InfoFrame {
    fn from(offer: &Offer) -> Self {
        let Attributes { modified, executable, mode } = offer.attributes;
        Self {
            id: offer.info.id.to_bytes(),
            size: offer.info.size,
            name: offer.info.name.clone(),
            offer: Some(offer.id),
            modified,
            executable,
            mode,
            modes: offer.modes.runs().to_vec(),
            offered: offer.offered,
            superseded: offer.is_superseded,
            original: offer.original.map(|original| original.0),
        }
    }
}

impl InfoFrame {
    /// Validates the frame and converts it to an offer, or returns `None` if it is invalid. If the frame has
    /// no offer id, as in version 0.1.0, calls `legacy` to build the offer.
    pub(crate) fn check(&self, kind: Kind, legacy: impl FnOnce(Info) -> Offer) -> Option<Offer> {
        let info = Info::new(ObjectId::from_slice(&self.id)?, self.size, &self.name, kind)?;
        let mode = self.mode.map(|mode| mode & MODE_BITS);
        let modes = Modes::from_runs(&self.modes)?;
        let attributes = Attributes { modified: self.modified, executable: self.executable, mode };
        let original = self.original.map(Original).or_else(|| Original::of(self.name.as_bytes(), &info.name));
        let Some(id) = self.offer else { return Some(Offer { original, ..legacy(info) }) };
        let offered = self.offered;
        let is_superseded = self.superseded;
        let offer = Offer { id, modes, offered, is_superseded, original, ..Offer::new(info, attributes) };
        Some(offer.arrived(disk::now()))
    }
}

/// Writes a frame: a four-byte big-endian length, then the body.
pub(crate) async fn write(stream: &mut (impl AsyncWrite + Unpin), content: FrameBody) -> io::Result<()> {
    write_with_receipt(stream, content, Receipt::default()).await
}

pub(crate) async fn write_with_receipt(
    stream: &mut (impl AsyncWrite + Unpin),
    content: FrameBody,
    receipt: Receipt,
) -> io::Result<()> {
    let frame =
        Frame { content: Some(content), offers: receipt.offers, creates_links: receipt.creates_links };
    let body = frame.encode_to_vec();
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    stream.write_u32(length).await?;
    stream.write_all(&body).await
}

/// Reads a frame, or returns `None` at the end of the stream. Not cancel safe.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<FrameBody>> {
    Ok(read_with_receipt(stream).await?.map(|(content, _)| content))
}

pub(crate) async fn read_with_receipt(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<(FrameBody, Receipt)>> {
    let length = match stream.read_u32().await {
        Ok(length) => length as usize,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why.to_owned());
    if length > FRAME_MAX {
        return Err(invalid("a frame is too long"));
    }
    let mut body = BytesMut::with_capacity(length.min(READ_AT_ONCE));
    while body.len() < length {
        let left = (length - body.len()) as u64;
        if (&mut *stream).take(left).read_buf(&mut body).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let frame = Frame::decode(body.freeze()).map_err(|error| invalid(&error.to_string()))?;
    frame
        .content
        .map(|content| Some((content, Receipt { offers: frame.offers, creates_links: frame.creates_links })))
        .ok_or_else(|| invalid("unknown frame type"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A notice as version 0.1.0 decodes it, reduced to the field that carries an offer.
    #[derive(Clone, PartialEq, Message)]
    struct LegacyNotice {
        #[prost(message, optional, tag = "1")]
        offer: Option<InfoFrame>,
    }

    #[test]
    fn version_0_1_0_sees_offers_of_files_but_not_of_folders() {
        for kind in [Kind::File, Kind::Folder] {
            let info = Info::new(bao_tree::blake3::hash(b"x").into(), 1, "x", kind).unwrap();
            let offer = Offer::new(info, Attributes { modified: Some(1), executable: true, mode: None });
            let notice = Notice { news: Some(News::offer(&offer)), ..Notice::default() }.encode_to_vec();
            assert_eq!(LegacyNotice::decode(&notice[..]).unwrap().offer.is_some(), kind == Kind::File);
        }
    }
}

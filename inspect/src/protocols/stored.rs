//! The stored format of [`ProtocolState`]. Numbers are big-endian, and codes never change.

use arrayvec::ArrayVec;

use super::context::{Cursor, Greeting, Parser, Shared};
use super::http::{Body, Framing, Http, Pending, Phase, Step};
use super::limits::{BODY_BYTES_MAX, MESSAGE_BYTES_MAX};
use super::tls::Tls;
use super::{ProtocolState, Side};
use crate::buffer::Application;
use crate::input::Direction;

/// No stream gets that long, so sums of offsets cannot overflow.
const OFFSET_MAX: u64 = 1 << 62;

/// A value with a stored form.
trait Stored: Sized {
    fn put(&self, out: &mut Bytes);
    fn take(bytes: &mut &[u8]) -> Option<Self>;
}

type Bytes = ArrayVec<u8, { ProtocolState::BYTES_MAX }>;

impl ProtocolState {
    /// Most bytes of the stored form.
    pub(crate) const BYTES_MAX: usize = 128;

    /// Appends the stored form. `out` must have room for [`Self::BYTES_MAX`].
    pub(crate) fn encode<const N: usize>(&self, out: &mut ArrayVec<u8, N>) {
        let mut bytes = Bytes::new();
        self.put(&mut bytes);
        out.extend(bytes);
    }

    /// Reads the stored form from the start of `bytes`, and leaves the rest there.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Self::take(bytes).filter(|state| state.sides.iter().all(is_valid))
    }
}

fn is_valid(Side { cursor, parser, .. }: &Side) -> bool {
    let fits = |body: &Body| {
        let plain_bytes = if body.is_plain { body.shown_bytes } else { 0 };
        body.shown_bytes as usize <= BODY_BYTES_MAX
            && u64::from(body.head_bytes) + u64::from(plain_bytes) <= cursor.held_bytes.into()
    };
    cursor.at <= OFFSET_MAX
        && u64::from(cursor.held_bytes) <= cursor.at.min(MESSAGE_BYTES_MAX as u64)
        && !matches!(parser, Parser::Http(Http { phase: Phase::Body(body), .. }) if !fits(body))
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Stored for $number {
            fn put(&self, out: &mut Bytes) {
                out.extend(self.to_be_bytes());
            }

            fn take(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(bytes.split_off(..size_of::<Self>())?.try_into().ok()?))
            }
        }
    )*};
}

/// Stores the fields of a struct in this order.
macro_rules! fields {
    ($name:ident: $($field:ident),*) => {
        impl Stored for $name {
            fn put(&self, out: &mut Bytes) {
                $(self.$field.put(out);)*
            }

            fn take(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Stored::take(bytes)?),* })
            }
        }
    };
}

/// Stores the code of a variant, and then its field.
macro_rules! variants {
    ($name:ident: $($code:literal $variant:ident $(($inner:ident))? $({$field:ident})?),*) => {
        impl Stored for $name {
            fn put(&self, out: &mut Bytes) {
                match self {$(
                    Self::$variant $(($inner))? $({$field})? => {
                        out.push($code);
                        $($inner.put(out);)?
                        $($field.put(out);)?
                    }
                )*}
            }

            fn take(bytes: &mut &[u8]) -> Option<Self> {
                match u8::take(bytes)? {
                    $($code => {
                        $(let $inner = Stored::take(bytes)?;)?
                        $(let $field = Stored::take(bytes)?;)?
                        Some(Self::$variant $(($inner))? $({$field})?)
                    })*
                    _ => None,
                }
            }
        }
    };
}

numbers!(u8, u16, u32, u64);
fields!(ProtocolState: shared, sides);
fields!(Shared: application, speaker, pending, greetings, is_ciphered);
fields!(Pending: count, heads, connects);
fields!(Side: cursor, parser, restart_bytes);
fields!(Cursor: at, held_bytes, skip_bytes);
fields!(Tls: hello_bytes, hello_header, has_changed_cipher);
fields!(Http: is_server, phase);
fields!(Body: framing, head_bytes, shown_bytes, present, is_plain);
fields!(Framing: step, remaining_bytes);
variants!(Direction: 0 ToServer, 1 ToClient);
variants!(Greeting: 0 ClientHello, 1 ServerHello, 2 KeyExchange, 3 KeyRequest, 4 KeyReply);
variants!(Application: 0 Http, 1 Http2, 2 Tls, 3 Dns, 4 Ssh, 5 Smtp, 6 Ftp, 7 Imap, 8 Pop3, 9 Smb,
    10 Dcerpc, 11 Rdp, 12 Sip, 13 Dhcp, 14 Ntp, 15 Snmp, 16 Tftp, 17 Quic);
variants!(Parser: 0 Detect { is_late }, 1 Lost, 2 Http(http), 3 Tls(tls), 4 Dns, 5 SshBanner,
    6 Ssh, 7 Off, 8 Http2);
variants!(Phase: 0 Seek { is_lost }, 1 Junk, 2 Line { is_lost }, 3 Fields, 4 Body(body),
    5 Skip(framing));
variants!(Step: 0 Length, 1 UntilClose, 2 SizeStart, 3 Size, 4 Extension, 5 Chunk, 6 ChunkEnd,
    7 TrailerStart, 8 Trailer, 9 Done, 10 Broken);

impl Stored for bool {
    fn put(&self, out: &mut Bytes) {
        out.push((*self).into());
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        u8::take(bytes)?.try_into().ok()
    }
}

impl<T: Stored> Stored for Option<T> {
    fn put(&self, out: &mut Bytes) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        if bool::take(bytes)? { T::take(bytes).map(Some) } else { Some(None) }
    }
}

impl<T: Stored, const N: usize> Stored for [T; N] {
    fn put(&self, out: &mut Bytes) {
        self.iter().for_each(|value| value.put(out));
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        (0..N).map(|_| T::take(bytes)).collect::<Option<ArrayVec<T, N>>>()?.into_inner().ok()
    }
}

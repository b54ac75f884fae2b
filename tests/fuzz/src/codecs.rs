//! Fuzz targets for the codecs, each with its decoding limits in effect.

use tellwire::codec::{
    self, Bincode, Codec, CodecEntry, CodecError, CodecFault, Origin, RemoteMessage,
};
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;

use super::parcel::{ProtoParcel, WithCodec};
use super::{Verdict, check_display};

pub fn bincode(bytes: &[u8]) -> Verdict {
    check_decode::<WithCodec<Bincode>>(bytes)
}

pub fn json(bytes: &[u8]) -> Verdict {
    check_decode::<WithCodec<Json>>(bytes)
}

pub fn postcard(bytes: &[u8]) -> Verdict {
    check_decode::<WithCodec<Postcard>>(bytes)
}

pub fn messagepack(bytes: &[u8]) -> Verdict {
    check_decode::<WithCodec<MessagePack>>(bytes)
}

pub fn cbor(bytes: &[u8]) -> Verdict {
    check_decode::<WithCodec<Cbor>>(bytes)
}

pub fn protobuf(bytes: &[u8]) -> Verdict {
    check_decode::<ProtoParcel>(bytes)
}

/// Decodes a message as a registry does. If the input is accepted, checks that the message survives
/// a round trip.
fn check_decode<M: RemoteMessage>(bytes: &[u8]) -> Verdict {
    let entry = CodecEntry::new::<M>(Origin::new(file!(), line!(), module_path!()));
    let message: M = match entry.decode(bytes) {
        Ok(message) => message,
        Err(error) => {
            assert_error_names_cause(&error, <M::Codec as Codec<M>>::NAME, M::MANIFEST);
            return Verdict::Refused;
        }
    };
    let encoded = encode_message(&message);
    match entry.decode::<M>(&encoded) {
        Ok(decoded) => {
            assert_eq!(encode_message(&decoded), encoded, "the message changed in a round trip")
        }
        // The canonical encoding can be shorter than the input, and therefore too short to allow
        // the message's number of zero-sized elements.
        Err(error) => assert!(
            matches!(error.fault(), CodecFault::TooManyElements { .. }),
            "{error}: {encoded:x?}"
        ),
    }
    Verdict::Accepted
}

fn encode_message<M: RemoteMessage>(message: &M) -> Vec<u8> {
    let mut out = Vec::new();
    codec::encode(message, &mut out).expect("a decoded message can be encoded");
    out
}

/// Asserts that an error names the codec and the manifest, and gives either a byte position or the
/// exceeded limit.
fn assert_error_names_cause(error: &CodecError, codec: &str, manifest: &str) {
    assert_eq!((error.codec(), error.manifest()), (codec, manifest));
    check_display(error);
    match error.fault() {
        CodecFault::Decode(reason) => assert!(reason.starts_with("at byte "), "{reason}"),
        CodecFault::Trailing { extra } => assert_ne!(*extra, 0),
        CodecFault::TooDeep { limit }
        | CodecFault::TooManyElements { limit }
        | CodecFault::TooMuchMemory { limit }
        | CodecFault::TooLarge { limit } => assert_ne!(*limit, 0),
        other => panic!("{other:?} while decoding"),
    }
}

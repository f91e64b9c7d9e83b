//! The template filters for binary data: encodings, hashes, public keys and signatures. Where a filter takes bytes, a
//! text stands for its UTF-8 encoding.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bls12_381::{G1Affine, Scalar};
use minijinja::value::ValueKind;
use minijinja::{Environment, Error, ErrorKind, State, Value};
use prost::encoding::{WireType, encode_key, encode_varint};
use sha2::Digest as _;
use sm2::dsa::signature::Signer as _;
use sm2::elliptic_curve::sec1::ToSec1Point as _;

use crate::limits::{CURVE_FUEL, charge_for_parsing};

/// The default distinguishing identifier of SM2 signatures (GM/T 0009).
const SM2_ID: &str = "1234567812345678";

pub(crate) fn add_filters(environment: &mut Environment<'_>) {
    environment.add_filter("b64encode", |data: &Value| {
        as_bytes(data).map(|data| BASE64.encode(data))
    });
    environment.add_filter("b64decode", decode_base64);
    environment.add_filter("base58", encode_base58);
    environment.add_filter("self_signed", |state: &State<'_, '_>, private: &Value| {
        state.consume_fuel(3 * CURVE_FUEL)?;
        let key = p256::ecdsa::SigningKey::from_slice(&as_private_key(private)?).map_err(invalid)?;
        Ok::<_, Error>(Value::from(BTreeMap::from(super::tls::describe_self_signed(&key))))
    });
    environment.add_filter("hex", encode_hex);
    environment.add_filter("fromhex", decode_hex);
    environment.add_filter("protobuf", |fields: &Value| {
        encode_protobuf(fields).map(Value::from_bytes)
    });
    environment.add_filter("digest", compute_digest);
    environment.add_filter("public_key", derive_public_key);
    environment.add_filter("sign", sign);
}

pub(crate) fn invalid(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason.to_string())
}

fn unknown_algorithm(name: &str, known: &str) -> Error {
    // Unlike an invalid value, this is an error even if the template has read a placeholder.
    let message = format!("no algorithm `{name}`; use {known}");
    Error::new(ErrorKind::UnknownFilter, message)
}

fn as_bytes(value: &Value) -> Result<&[u8], Error> {
    value
        .as_bytes()
        .ok_or_else(|| invalid(format!("expected a text or bytes, found {}", value.kind())))
}

fn as_private_key(value: &Value) -> Result<[u8; 32], Error> {
    as_bytes(value)?
        .try_into()
        .map_err(|_| invalid("a private key must be 32 bytes; decode it with `fromhex`"))
}

/// Returns a text if the decoded bytes are UTF-8, so that a template can print it.
fn decode_base64(text: &Value) -> Result<Value, Error> {
    let bytes = BASE64.decode(as_bytes(text)?).map_err(invalid)?;
    Ok(String::from_utf8(bytes).map_or_else(|error| Value::from_bytes(error.into_bytes()), Value::from))
}

fn encode_base58(state: &State<'_, '_>, data: &Value) -> Result<String, Error> {
    let bytes = as_bytes(data)?;
    // The time is quadratic in the length.
    state.consume_fuel((bytes.len() as u64).saturating_pow(2) / 16)?;
    Ok(bs58::encode(bytes).into_string())
}

fn encode_hex(value: &Value) -> Result<String, Error> {
    match value.as_i64() {
        Some(number) => Ok(format!("{number:#x}")),
        None => Ok(format!("0x{}", hex::encode(as_bytes(value)?))),
    }
}

fn decode_hex(text: &Value) -> Result<Value, Error> {
    let text = as_bytes(text)?;
    let bytes = hex::decode(text.trim_prefix(b"0x"));
    bytes.map(Value::from_bytes).map_err(invalid)
}

/// Encodes a table of values by field number as proto3 does: in ascending order, and without zero or empty values.
fn encode_protobuf(table: &Value) -> Result<Vec<u8>, Error> {
    let mut fields = BTreeMap::new();
    for key in table.try_iter()? {
        let number = key.as_i64().and_then(|number| u32::try_from(number).ok());
        let number = number.filter(|number| table.kind() == ValueKind::Map && (1..1 << 29).contains(number));
        let number = number.ok_or_else(|| invalid("`protobuf` takes a table whose keys are field numbers"))?;
        fields.insert(number, table.get_item(&key)?);
    }
    let mut message = Vec::new();
    for (number, value) in fields {
        if value.kind() == ValueKind::Number {
            let integer = u64::try_from(value)?;
            if integer != 0 {
                encode_key(number, WireType::Varint, &mut message);
                encode_varint(integer, &mut message);
            }
        } else if let bytes @ [_, ..] = as_bytes(&value)? {
            encode_key(number, WireType::LengthDelimited, &mut message);
            encode_varint(bytes.len() as u64, &mut message);
            message.extend(bytes);
        }
    }
    Ok(message)
}

fn compute_digest(state: &State<'_, '_>, data: &Value, algorithm: &str) -> Result<Value, Error> {
    charge_for_parsing(state, as_bytes(data)?.len())?;
    Ok(Value::from_bytes(match algorithm {
        "sha256" => sha2::Sha256::digest(as_bytes(data)?).to_vec(),
        "keccak256" => sha3::Keccak256::digest(as_bytes(data)?).to_vec(),
        "ripemd160" => ripemd::Ripemd160::digest(as_bytes(data)?).to_vec(),
        "sm3" => sm3::Sm3::digest(as_bytes(data)?).to_vec(),
        _ => return Err(unknown_algorithm(algorithm, "sha256, keccak256, ripemd160 or sm3")),
    }))
}

fn to_ed25519_key(private: &Value) -> Result<ed25519_consensus::SigningKey, Error> {
    Ok(ed25519_consensus::SigningKey::from(as_private_key(private)?))
}

fn to_sm2_key(private: &Value) -> Result<sm2::dsa::SigningKey, Error> {
    let key = sm2::dsa::SigningKey::from_slice(SM2_ID, &as_private_key(private)?);
    key.map_err(|_| invalid("the private key is out of range for SM2"))
}

fn derive_public_key(state: &State<'_, '_>, private: &Value, algorithm: &str) -> Result<Value, Error> {
    state.consume_fuel(CURVE_FUEL)?;
    Ok(Value::from_bytes(match algorithm {
        "ed25519" => to_ed25519_key(private)?.verification_key().to_bytes().to_vec(),
        // The first byte is SEC 1's tag for an uncompressed point.
        "sm2" => to_sm2_key(private)?
            .verifying_key()
            .as_affine()
            .to_sec1_point(false)
            .as_bytes()[1..]
            .to_vec(),
        "bls12-381" => {
            let mut little_endian = as_private_key(private)?;
            little_endian.reverse();
            let scalar = Option::<Scalar>::from(Scalar::from_bytes(&little_endian));
            let scalar = scalar.ok_or_else(|| invalid("the private key is out of range for BLS12-381"))?;
            G1Affine::from(G1Affine::generator() * scalar).to_compressed().to_vec()
        }
        _ => return Err(unknown_algorithm(algorithm, "ed25519, sm2 or bls12-381")),
    }))
}

fn sign(state: &State<'_, '_>, message: &Value, algorithm: &str, private: &Value) -> Result<Value, Error> {
    state.consume_fuel(CURVE_FUEL)?;
    charge_for_parsing(state, as_bytes(message)?.len())?;
    Ok(Value::from_bytes(match algorithm {
        "ed25519" => to_ed25519_key(private)?.sign(as_bytes(message)?).to_bytes().to_vec(),
        "sm2" => {
            let signature: sm2::dsa::Signature = to_sm2_key(private)?.try_sign(as_bytes(message)?).map_err(invalid)?;
            signature.to_bytes().to_vec()
        }
        _ => return Err(unknown_algorithm(algorithm, "ed25519 or sm2")),
    }))
}

#[cfg(test)]
mod tests {
    use sm2::dsa::signature::Verifier as _;

    use super::*;
    use crate::Variables;

    fn evaluate(expression: &str) -> Result<String, String> {
        let template = ["{% set key = ('01' * 32) | fromhex %}{{ ", expression, " }}"].concat();
        Variables::default().render(&template).map_err(|error| error.message)
    }

    #[test]
    fn filters_match_known_vectors() {
        for (expression, start) in [
            ("'abc' | digest('sha256') | hex", "0xba7816bf8f01cfea"),
            ("'' | digest('keccak256') | hex", "0xc5d2460186f7233c"),
            ("'abc' | digest('sm3') | hex", "0x66c7f0f462eeedd9"),
            ("key | public_key('ed25519') | hex", "0x8a88e3dd7409f195"),
            ("key | public_key('bls12-381') | hex", "0xaa1a1c26055a3298"),
            (
                "(key | public_key('sm2') | digest('sm3') | hex)[-40:]",
                "38b8de2a4c0760ce",
            ),
            ("'/w==' | b64decode | hex", "0xff"),
            ("'0xff' | fromhex | b64encode", "/w=="),
            ("'aGk=' | b64decode", "hi"),
        ] {
            let value = evaluate(expression).unwrap();
            assert!(value.starts_with(start), "{expression}: {value}");
        }
    }

    #[test]
    fn protobuf_orders_fields_and_omits_defaults() {
        let encoded = evaluate("{4: {1: 1} | protobuf, 3: 0, 2: 'hi', 1: 150, 5: ''} | protobuf | hex");
        assert_eq!(encoded.unwrap(), "0x0896011202686922020801");
    }

    #[test]
    fn signatures_verify() {
        let key = Value::from_bytes(vec![1; 32]);
        let environment = Environment::new();
        let signed = |algorithm| sign(&environment.empty_state(), &"text".into(), algorithm, &key).unwrap();
        let signature = sm2::dsa::Signature::from_slice(signed("sm2").as_bytes().unwrap()).unwrap();
        let signer = to_sm2_key(&key).unwrap();
        signer.verifying_key().verify(b"text", &signature).unwrap();
        let signature = ed25519_consensus::Signature::try_from(signed("ed25519").as_bytes().unwrap()).unwrap();
        let public = to_ed25519_key(&key).unwrap().verification_key();
        public.verify(&signature, b"text").unwrap();
    }

    #[test]
    fn invalid_input_is_explained() {
        for (expression, reason) in [
            ("'a' | digest('md5')", "use sha256, keccak256"),
            ("'01' | public_key('sm2')", "must be 32 bytes"),
            ("('ff' * 32) | fromhex | public_key('bls12-381')", "out of range"),
            ("{'a': 1} | protobuf", "field numbers"),
            ("{1: [2]} | protobuf", "expected a text or bytes"),
        ] {
            let error = evaluate(expression).unwrap_err();
            assert!(error.contains(reason), "{expression}: {error}");
        }
    }
}

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::net::{SocketAddr, SocketAddrV6};

use bytes::Bytes;
use proptest::collection::{btree_map, hash_map, hash_set, vec};
use proptest::option;
use proptest::prelude::*;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::*;

/// Has every type of serde's data model, and every representation of enums.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Any {
    Nothing,
    Unsigned(u8, u16, u32, u64),
    Signed(i8, i16, i32, i64),
    Wide(u128, i128),
    Floats(f32, f64),
    Scalars { flag: bool, letter: char, text: String, bytes: Bytes },
    Empty(Option<()>, Option<Marker>, Option<Option<Option<u8>>>),
    Json(Option<serde_json::Value>),
    Address(SocketAddr),
    Hashed(HashSet<u8>, HashMap<(u8, bool), Option<()>>),
    Newtype(Option<Newtype>),
    Pair(Box<Pair>),
    List(Vec<Any>),
    Map(BTreeMap<Option<Option<i8>>, Any>),
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Untagged(Option<Box<Untagged>>),
    Flattened(Box<Flattened>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<Box<Any>>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pair(Any, (u8, [i8; 2]));

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Fields {
    value: Any,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    patch: Option<Option<u8>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Unit,
    Newtype(Fields),
    Enum(Any),
    Number(u8),
    Struct { value: Any },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Unit,
    Newtype(Option<Any>),
    Tuple(Any, u8),
    Struct { value: Any },
}

/// Earlier variants accept the encodings of later ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Unit,
    Small(u8),
    Large(u64),
    Text(String),
    Letter(char),
    Tuple(Any, u8),
    Struct { value: Any },
    Fields(Fields),
    Newtype(Option<Any>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    a: u8,
    #[serde(flatten)]
    fields: Option<Fields>,
    #[serde(flatten)]
    rest: BTreeMap<String, u8>,
}

fn leaves() -> impl Strategy<Value = Any> {
    prop_oneof![
        Just(Any::Nothing),
        any::<(u8, u16, u32, u64)>().prop_map(|(a, b, c, d)| Any::Unsigned(a, b, c, d)),
        any::<(i8, i16, i32, i64)>().prop_map(|(a, b, c, d)| Any::Signed(a, b, c, d)),
        (any::<(u128, i128)>(), 0..128).prop_map(|((a, b), shift)| Any::Wide(a >> shift, b >> shift)),
        any::<(f32, f64)>().prop_map(|(a, b)| Any::Floats(a, b)),
        any::<(bool, char, String, Vec<u8>)>().prop_map(|(flag, letter, text, bytes)| Any::Scalars {
            flag,
            letter,
            text,
            bytes: bytes.into()
        }),
        (any::<Option<()>>(), option::of(Just(Marker)), any::<Option<Option<Option<u8>>>>())
            .prop_map(|(a, b, c)| Any::Empty(a, b, c)),
        option::of(prop_oneof![Just(json!(null)), Just(json!({"a": [null, -1, 0.5, {}]}))])
            .prop_map(Any::Json),
        any::<(u128, u16, bool)>().prop_map(|(ip, port, scope)| Any::Address(
            SocketAddrV6::new(ip.into(), port, 0, scope.into()).into()
        )),
        (hash_set(any::<u8>(), 0..9), hash_map(any::<(u8, bool)>(), any::<Option<()>>(), 0..4))
            .prop_map(|(set, map)| Any::Hashed(set, map)),
    ]
}

/// The containers whose contents serde does not buffer.
fn direct(inner: BoxedStrategy<Any>) -> impl Strategy<Value = Any> {
    let adjacent = prop_oneof![
        Just(Adjacent::Unit),
        option::of(inner.clone()).prop_map(Adjacent::Newtype),
        inner.clone().prop_map(|value| Adjacent::Tuple(value, 1)),
        inner.clone().prop_map(|value| Adjacent::Struct { value }),
    ];
    prop_oneof![
        option::of(option::of(inner.clone().prop_map(Box::new)).prop_map(Newtype)).prop_map(Any::Newtype),
        (inner.clone(), any::<(u8, [i8; 2])>()).prop_map(|(a, b)| Any::Pair(Pair(a, b).into())),
        vec(inner.clone(), 0..3).prop_map(Any::List),
        btree_map(any::<Option<Option<i8>>>(), inner, 0..3).prop_map(Any::Map),
        adjacent.prop_map(|value| Any::Adjacent(value.into())),
    ]
}

fn containers(inner: BoxedStrategy<Any>) -> impl Strategy<Value = Any> {
    let fields =
        (inner.clone(), any::<Option<Option<u8>>>()).prop_map(|(value, patch)| Fields { value, patch });
    let internal = prop_oneof![
        Just(Internal::Unit),
        Just(Internal::Number(1)),
        fields.clone().prop_map(Internal::Newtype),
        inner.clone().prop_map(Internal::Enum),
        inner.clone().prop_map(|value| Internal::Struct { value }),
    ];
    let untagged = prop_oneof![
        Just(Untagged::Unit),
        any::<u8>().prop_map(Untagged::Small),
        (0..500_u64).prop_map(Untagged::Large),
        any::<String>().prop_map(Untagged::Text),
        any::<char>().prop_map(Untagged::Letter),
        inner.clone().prop_map(|value| Untagged::Tuple(value, 1)),
        inner.clone().prop_map(|value| Untagged::Struct { value }),
        fields.clone().prop_map(Untagged::Fields),
        option::of(inner.clone()).prop_map(Untagged::Newtype),
    ];
    prop_oneof![
        direct(inner).boxed(),
        internal.prop_map(|value| Any::Internal(value.into())).boxed(),
        option::weighted(0.9, untagged.prop_map(Box::new)).prop_map(Any::Untagged).boxed(),
        (option::of(fields), btree_map("a|b|c|patch", any::<u8>(), 0..2))
            .prop_map(|(fields, rest)| Any::Flattened(Flattened { a: 1, fields, rest }.into()))
            .boxed(),
    ]
}

fn bytes_of<T: Serialize + DeserializeOwned>(value: &T) -> Vec<u8> {
    encode(value).unwrap().0
}

fn digest(value: impl Serialize) -> Digest {
    Digest::of(&value).unwrap()
}

proptest! {
    #[test]
    fn each_value_returns_equal_or_is_refused(values in vec(leaves().prop_recursive(3, 32, 2, containers), 10)) {
        for value in values {
            let Ok((bytes, before)) = encode(&value) else { continue };
            let decoded: Any = decode(&bytes).unwrap();
            prop_assert_eq!(&decoded, &value);
            prop_assert_eq!(digest(&decoded), before);
            prop_assert_eq!(loss(&decoded, &bytes).unwrap(), Loss::Nothing);
        }
    }

    #[test]
    fn a_value_that_serde_does_not_buffer_is_never_refused(value in leaves().prop_recursive(3, 32, 2, direct)) {
        let bytes = bytes_of(&value);
        prop_assert_eq!(&decode::<Any>(&bytes).unwrap(), &value);
        // Earlier releases read all that MessagePack can carry.
        let released = rmp_serde::to_vec_named(&value).unwrap();
        prop_assert_eq!(bytes == released, rmp_serde::from_slice(&released).ok() == Some(value));
    }

    #[test]
    fn damaged_bytes_cause_no_panic(value in leaves().prop_recursive(2, 8, 2, direct), at: usize, byte: u8) {
        let mut bytes = exact::encode(&value).unwrap();
        let at = at % bytes.len();
        prop_assert!(decode::<Any>(&bytes[..at]).is_err());
        bytes[at] = byte;
        let _ = decode::<Any>(&bytes);
    }
}

#[test]
fn an_address_in_a_tagged_enum_returns_and_a_shadowed_variant_is_refused() {
    let tagged = Internal::Struct { value: Any::Address(([127, 0, 0, 1], 80).into()) };
    assert_eq!(decode::<Internal>(&bytes_of(&tagged)).unwrap(), tagged);
    assert!(matches!(encode(&vec![Untagged::Large(1)]), Err(Error::Changed)));

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Twins {
        Deposit(u64),
        Withdraw(u64),
    }
    assert!(encode(&Twins::Deposit(1)).is_ok());
    assert!(matches!(encode(&Twins::Withdraw(1)), Err(Error::Changed)));
}

#[test]
fn the_stored_forms_never_change() {
    let map = BTreeMap::from([('k', Ok::<_, ()>(Bytes::from_static(b"v")))]);
    let value = (Some(None::<u8>), (), [false, true], 300, -2, 0_f32, 0_f64, map);
    let expected = b"\xc1\x0c\x03\x02\x01\x0c\x04\x05\0\x06\xac\x02\x07\x01\x08\0\x09\0\
                     \x0d\x0a\x01k\x0e\x0a\x02Ok\x0b\x01v\0\0";
    assert_eq!(bytes_of(&value), expected);
    assert_eq!(digest(value).content, 13_667_347_489_347_161_346);
}

#[test]
fn a_digest_has_the_order_of_lists_but_not_of_sets() {
    let hashed = || (0..50).map(|key| (key, (0..key).collect())).collect::<HashMap<u8, HashSet<u8>>>();
    assert_eq!(digest(hashed()), digest(hashed()));
    assert_eq!(digest([f64::NAN, 0.0]), digest([-f64::NAN, -0.0]));
    assert_ne!(digest(vec![vec![1, 2]]), digest(vec![vec![2, 1]]));
    assert_ne!(digest(Some(VecDeque::from([1, 2]))), digest(Some(VecDeque::from([2, 1]))));
    assert_ne!(digest(HashSet::from([1, 4])), digest(HashSet::from([2, 3])));
    assert_ne!(digest(HashMap::from([(1, 2), (3, 4)])), digest(HashMap::from([(1, 4), (3, 2)])));
}

#[test]
fn ignored_data_is_found_but_added_and_renamed_fields_are_no_loss() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Job {
        Open {
            #[serde(alias = "title")]
            name: String,
            #[serde(default)]
            weight: f64,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            owner: Option<u8>,
        },
        #[serde(other)]
        Unknown,
    }
    let is_whole = |job: serde_json::Value| {
        let bytes = bytes_of(&json!([job]));
        loss(&decode::<Vec<Job>>(&bytes).unwrap(), &bytes).unwrap() == Loss::Nothing
    };
    assert!(is_whole(json!({"type": "Open", "title": "a"})));
    assert!(is_whole(json!({"type": "Open", "name": "a", "weight": 3, "owner": null})));
    assert!(!is_whole(json!({"type": "Open", "name": "a", "priority": 3})));
    assert!(!is_whole(json!({"type": "Open", "name": "a", "notes": []})));
    assert!(!is_whole(json!({"type": "Paused"})));
}

#[test]
fn deep_values_are_encoded_or_refused_within_the_stack() {
    fn try_depths() {
        let nested = |depth| (0..depth).fold(json!(1), |inner, _| serde_json::Value::Array(vec![inner]));
        let limit = MAX_DEPTH.get();
        assert!(encode(&nested(limit - 1)).is_ok());
        assert!(matches!(encode(&nested(limit)), Err(Error::TooDeep(_))));
        let endless = [vec![exact::MARK], vec![3; 1 << 20]].concat();
        assert!(matches!(decode::<IgnoredAny>(&endless), Err(Error::TooDeep(_))));
    }
    try_depths();
    spawn_deep_thread("deep", try_depths).unwrap().join().unwrap();
}

#[test]
fn a_type_reveals_its_outline_and_a_value_its_variant() {
    let members = ["patch".to_owned(), "value".to_owned()].into();
    assert_eq!(Outline::of::<Fields>(), Outline { name: "Fields".into(), form: "struct".into(), members });
    assert!(Outline::of::<Any>().is_enum());
    assert_eq!(Outline::of::<Untagged>(), Outline::default());
    for (value, name) in
        [(Any::Nothing, "Nothing"), (Any::Json(None), "Json"), (Any::Json(Some(json!(null))), "Json")]
    {
        assert_eq!(variant_of(&bytes_of(&value)).as_deref(), Some(name));
    }
}

#[test]
fn an_alias_is_no_loss_and_blanks_differ_from_data() {
    #[derive(Serialize, Deserialize)]
    enum Phase {
        #[serde(alias = "Open")]
        Waiting,
        #[serde(other)]
        Unknown,
    }
    #[derive(Serialize, Deserialize)]
    struct Job {
        phase: Phase,
    }
    let loss_of = |job: serde_json::Value| {
        let bytes = bytes_of(&job);
        loss(&decode::<Job>(&bytes).unwrap(), &bytes).unwrap()
    };
    assert_eq!(loss_of(json!({"phase": "Open"})), Loss::Nothing);
    assert_eq!(
        loss_of(json!({"phase": "Open", "a": null, "b": 0, "c": false, "d": [], "e": ""})),
        Loss::Blanks
    );
    assert_eq!(loss_of(json!({"phase": "Paused"})), Loss::Data);
    assert_eq!(loss_of(json!({"phase": "Open", "before": "Waiting"})), Loss::Data);
    assert_eq!(loss_of(json!({"phase": "Open", "a": null, "b": 1})), Loss::Data);
}

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use serde::Serialize;
use serde_json::value::RawValue;

use super::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Wrapped(Option<Box<Shape>>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Pair(i64, String),
    Time(Duration),
    Named { list: Vec<Shape>, wrapped: Wrapped },
    Map(BTreeMap<u8, Shape>),
}

fn shapes() -> impl Strategy<Value = Shape> {
    let pair = any::<(i64, String)>().prop_map(|(number, text)| Shape::Pair(number, text));
    prop_oneof![Just(Shape::Unit), pair, any::<Duration>().prop_map(Shape::Time)].prop_recursive(4, 32, 4, |inner| {
        let named = |list: Vec<Shape>| Shape::Named { wrapped: Wrapped(list.first().cloned().map(Box::new)), list };
        let map = prop::collection::btree_map(any::<u8>(), inner.clone(), 0..4).prop_map(Shape::Map);
        prop_oneof![map, prop::collection::vec(inner, 0..4).prop_map(named)]
    })
}

proptest! {
    #[test]
    fn reads_what_serde_json_writes(shape in shapes()) {
        let value = serde_json::to_value(&shape).unwrap();
        assert_eq!(from_value::<Shape>(&value).unwrap(), shape);
        assert_eq!(Shape::deserialize(Objects(&value)).unwrap(), shape);
    }

    #[test]
    fn damaged_text_is_judged_as_by_serde_json(shape in shapes(), at: prop::sample::Index, byte: u8) {
        let mut text = serde_json::to_vec_pretty(&shape).unwrap();
        *at.get_mut(&mut text) = byte;
        let read = from_slice::<Shape>(&text).map_err(|error| path_of(&error, &String::from_utf8_lossy(&text)));
        assert_eq!(read.ok(), serde_json::from_slice(&text).ok());
    }
}

#[test]
fn raw_values_and_escaped_names_are_read() {
    #[derive(Deserialize)]
    struct Raw<'t> {
        #[serde(borrow)]
        kept: &'t RawValue,
        owned: Option<Box<RawValue>>,
    }
    let raw: Raw<'_> = from_str(r#"{"k\u0065pt": [1, {}], "other": 2, "owned": {"a" : 1}}"#).unwrap();
    assert_eq!((raw.kept.get(), raw.owned.unwrap().get()), ("[1, {}]", r#"{"a" : 1}"#));
}

#[test]
fn errors_have_a_path() {
    for (text, path) in [
        ("7", ""),
        (r#"{"a": {"Time": [1, 2]}}"#, "a.Time"),
        (r#"{"a": {"Time": {"secs": 1}}, "b": "Unit"}"#, "a.Time"),
        (r#"{"a\"{\\": "Unit", "b": {"Pair": [1, 22]}}"#, "b.Pair[1]"),
        ("{\"ä\": {\"Named\": {\"list\": [\n\"Unit\",\n\"Other\", \"Unit\"]}}}", "ä.Named.list[1]"),
        (r#"{"a": {"Time": {"secs": -1, "nanos": 0}}}"#, "a.Time.secs"),
    ] {
        let error = from_str::<BTreeMap<String, Shape>>(text).unwrap_err();
        assert_eq!(path_of(&error, text), path, "{text}: {error}");
    }
}

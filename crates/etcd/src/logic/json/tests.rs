//! The JSON form of enumerations and `oneof`s, and the order of fields.

use super::*;
use crate::logic::proto::*;

fn read<M: Request + Message + Default>(text: &str) -> Result<M, Status> {
    Ok(M::decode(to_protobuf::<M>(text.as_bytes())?)?)
}

#[test]
fn each_variant_has_its_name() {
    fn check<E: Named + TryFrom<i32> + std::fmt::Debug>() {
        let variants = (0..).map_while(|number| E::try_from(number).ok());
        let found: Vec<String> = variants.map(|variant| format!("{variant:?}").to_uppercase()).collect();
        let names: Vec<String> = E::NAMES.iter().map(|name| name.replace('_', "")).collect();
        assert_eq!(found, names);
    }
    check::<SortOrder>();
    check::<SortTarget>();
    check::<CompareResult>();
    check::<CompareTarget>();
    check::<FilterType>();
    check::<EventType>();
    check::<AlarmAction>();
    check::<AlarmType>();
    check::<PermissionType>();
}

#[test]
fn a_condition_takes_the_operand_of_its_target() {
    for (text, number) in [
        (r#"{"version": 1, "mod_revision": 2, "lease": 3}"#, 1),
        (r#"{"target": "MOD", "version": 1, "modRevision": 2, "lease": 3}"#, 2),
        (r#"{"target": 4, "lease": "3", "value": null}"#, 3),
        (r#"{"target": "CREATE", "version": 1}"#, 0),
    ] {
        assert_eq!(read::<Compare>(text).map(|compare| compare.number()), Ok(number), "{text}");
    }
    let mismatched = Compare { operand: Some(Operand::Lease(3)), ..Compare::default() };
    assert_eq!(mismatched.number(), 0);
}

#[test]
fn an_operation_has_at_most_one_request() {
    let put = Operation::Put(PutRequest::default());
    assert_eq!(read(r#"{"requestPut": {}, "request_range": null}"#), Ok(RequestOp::from(put)));
    read::<RequestOp>(r#"{"request_put": {}, "request_range": {}}"#).expect_err("it has two");
}

#[test]
fn responses_omit_defaults_but_keep_empty_messages() {
    let status = StatusResponse {
        db_size_in_use: 1,
        storage_version: "3.7.0".to_owned(),
        downgrade_info: Some(DowngradeInfo::default()),
        ..StatusResponse::default()
    };
    assert_eq!(object(status.fields()), r#"{"dbSizeInUse":"1","storageVersion":"3.7.0","downgradeInfo":{}}"#);
    let op = ResponseOp { response: Some(Outcome::Put(PutResponse::default())) };
    assert_eq!(object(op.fields()), r#"{"response_put":{}}"#);
    for (kind, text) in [(0, "{}"), (2, r#"{"permType":"READWRITE"}"#), (-1, r#"{"permType":-1}"#)] {
        assert_eq!(object(Permission { kind, ..Permission::default() }.fields()), text);
    }
}

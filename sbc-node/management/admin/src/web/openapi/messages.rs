//! The JSON Schemas of the gRPC replies that the HTTP API passes on, made from protobuf's descriptors.

use prost::Message;
use serde_json::{Map, Value, json};

use crate::web::operation::reference;

const PACKAGE: &str = "sbc.admin.v1";

// The parts of `descriptor.proto` that describe messages.
#[derive(Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<Descriptor>,
    #[prost(message, optional, tag = "9")]
    source: Option<Source>,
}

#[derive(Message)]
struct Descriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    /// The API nests only the entries of maps.
    #[prost(message, repeated, tag = "3")]
    nested: Vec<Descriptor>,
}

#[derive(Message)]
struct Field {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "4")]
    label: i32,
    #[prost(int32, tag = "5")]
    kind: i32,
    #[prost(string, tag = "6")]
    type_name: String,
    #[prost(bool, tag = "17")]
    is_optional: bool,
}

#[derive(Message)]
struct Source {
    #[prost(message, repeated, tag = "1")]
    locations: Vec<SourceLocation>,
}

#[derive(Message)]
struct SourceLocation {
    #[prost(uint32, repeated, tag = "1")]
    path: Vec<u32>,
    #[prost(string, tag = "3")]
    leading: String,
    #[prost(string, tag = "4")]
    trailing: String,
}

// The values of `label` and `kind` that are not single integers.
const REPEATED: i32 = 3;
const DOUBLE: i32 = 1;
const FLOAT: i32 = 2;
const BOOL: i32 = 8;
const STRING: i32 = 9;
const MESSAGE: i32 = 11;
const BYTES: i32 = 12;

/// Adds the schemas of these messages, and of all that they contain.
pub(super) fn add(schemas: &mut Map<String, Value>, names: &[&str]) {
    let files = Files::decode(sbc_proto::DESCRIPTORS).unwrap_or_default().files;
    let mut open: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    while let Some(name) = open.pop() {
        let mut files = files.iter().filter(|file| file.package == PACKAGE);
        let found = files.find_map(|file| {
            let (index, message) = (0..).zip(&file.messages).find(|(_, one)| one.name == name)?;
            Some((file, index, message))
        });
        let Some((file, index, message)) = found.filter(|_| !schemas.contains_key(&name)) else {
            continue;
        };
        let mut properties = Map::new();
        // Fields of bytes are not serialized.
        for (position, field) in (0..).zip(&message.fields).filter(|(_, f)| f.kind != BYTES) {
            let mut schema = of_field(message, field, &mut open);
            if let Some(comment) = comment(file, &[4, index, 2, position]) {
                schema["description"] = comment.into();
            }
            properties.insert(field.name.clone(), schema);
        }
        let required: Vec<&String> = properties.keys().collect();
        let schema = json!({ "type": "object", "required": required, "properties": properties });
        schemas.insert(name, schema);
    }
}

/// Adds the messages that the field needs to `open`.
fn of_field(message: &Descriptor, field: &Field, open: &mut Vec<String>) -> Value {
    let name = field.type_name.rsplit('.').next().unwrap_or_default();
    let entry = message.nested.iter().find(|entry| entry.name == name);
    if let Some(value) = entry.and_then(|entry| entry.fields.last()) {
        return json!({ "type": "object", "additionalProperties": of_field(message, value, open) });
    }
    let one = match field.kind {
        // JSON has no NaN.
        DOUBLE | FLOAT => json!({ "type": ["number", "null"] }),
        BOOL => json!({ "type": "boolean" }),
        STRING => json!({ "type": "string" }),
        MESSAGE => {
            open.push(name.to_owned());
            reference(name)
        }
        _ => json!({ "type": "integer" }),
    };
    if field.label == REPEATED {
        json!({ "type": "array", "items": one })
    } else if field.is_optional || field.kind == MESSAGE {
        json!({ "anyOf": [one, { "type": "null" }] })
    } else {
        one
    }
}

fn comment(file: &File, path: &[u32]) -> Option<String> {
    let location = file.source.as_ref()?.locations.iter().find(|location| location.path == path)?;
    let words = location.leading.split_whitespace().chain(location.trailing.split_whitespace());
    Some(words.collect::<Vec<_>>().join(" ")).filter(|text| !text.is_empty())
}

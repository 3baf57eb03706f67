//! A client in the protocol of c8b55f2, for the conversations that `c8b55f2/first_protocol.py` describes.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use common::project_file;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::messagepack::{from_hex, to_json};

/// The time limit for an answer. It is only reached by a failure.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the values in a file of c8b55f2, which has one in each line.
pub fn recorded(name: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(project_file("tests/releases/c8b55f2").join(name)).expect("it exists");
    text.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect()
}

/// Sends a packet. Strings that begin with `b:` are bytes.
pub fn send(stream: &mut impl Write, packet: &Value) -> io::Result<()> {
    let body = rmp_serde::to_vec(&Packed(packet.clone())).expect("it can be encoded");
    stream.write_all(&[&(body.len() as u32).to_be_bytes()[..], &body].concat())
}

/// Receives the next packet that is not a ping or a welcome.
pub fn receive(stream: &mut (impl Read + Write)) -> io::Result<Value> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut body)?;
        let packet = replace(&to_json(&body), &mut |value| {
            let bytes = from_hex(value.get("bytes")?.as_str()?);
            Some("b:".chars().chain(bytes.into_iter().map(char::from)).collect::<String>().into())
        });
        match packet.get("Ping") {
            Some(number) => send(stream, &json!({"Pong": number}))?,
            None if packet.get("Welcome").is_some() => {}
            None => return Ok(packet),
        }
    }
}

/// Sends requests to the leader of a cluster.
pub struct Conversation {
    addresses: Vec<String>,
    connection: Option<TcpStream>,
    /// The IDs of leases and sessions, in the order in which responses have named them.
    ids: Vec<Value>,
}

impl Conversation {
    pub fn new(addresses: &[String]) -> Conversation {
        Conversation { addresses: addresses.to_vec(), connection: None, ids: Vec::new() }
    }

    /// Sends the requests of a recorded conversation, and compares the results.
    pub fn replay(&mut self, steps: &[Value]) {
        assert!(steps.len() > 100, "{} steps", steps.len());
        for Step { group, body, result } in steps.iter().map(|step| Step::deserialize(step).expect("a step"))
        {
            assert_eq!(self.ask(group, &body), result, "{body} in group {group}");
        }
    }

    /// Returns the final result of a request.
    pub fn ask(&mut self, group: u32, body: &Value) -> Value {
        let body = replace(body, &mut |value| {
            let number: usize = value.as_str()?.strip_prefix("id:")?.parse().ok()?;
            Some(self.ids[number].clone())
        });
        let (request, started) =
            (json!({"Request": {"id": 1, "group": group, "body": body}}), Instant::now());
        loop {
            let answer = self.attempt(&request);
            if let Ok(packet) = &answer {
                let result =
                    packet.pointer("/Response/result").unwrap_or_else(|| panic!("the node sends {packet}"));
                if ["/Ok", "/Err/Refused", "/Err/Invalid"].iter().any(|path| result.pointer(path).is_some()) {
                    return replace(result, &mut |value| value.get("index").map(|_| self.name(value)));
                }
            }
            assert!(started.elapsed() < TIMEOUT, "no leader: {answer:?}");
            self.connection = None;
            self.addresses.rotate_left(1);
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn attempt(&mut self, request: &Value) -> io::Result<Value> {
        let stream = match &mut self.connection {
            Some(stream) => stream,
            None => {
                let stream = self.connection.insert(TcpStream::connect(&self.addresses[0])?);
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                send(stream, &json!({"Hello": {"version": 1}}))?;
                stream
            }
        };
        send(stream, request)?;
        receive(stream)
    }

    fn name(&mut self, id: &Value) -> Value {
        if !self.ids.contains(id) {
            self.ids.push(id.clone());
        }
        format!("id:{}", self.ids.iter().position(|known| known == id).expect("it was added")).into()
    }
}

#[derive(Deserialize)]
struct Step {
    group: u32,
    body: Value,
    result: Value,
}

/// Returns a copy in which the parts are replaced for which `with` returns something.
fn replace(value: &Value, with: &mut dyn FnMut(&Value) -> Option<Value>) -> Value {
    with(value).unwrap_or_else(|| match value {
        Value::Array(items) => items.iter().map(|item| replace(item, with)).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, field)| (name.clone(), replace(field, with))).collect()
        }
        plain => plain.clone(),
    })
}

/// JSON that is encoded as MessagePack, with bytes as strings that begin with `b:`.
struct Packed(Value);

impl Serialize for Packed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Value::String(text) if text.starts_with("b:") => {
                serializer.serialize_bytes(&text.chars().skip(2).map(|byte| byte as u8).collect::<Vec<_>>())
            }
            Value::Array(items) => serializer.collect_seq(items.iter().cloned().map(Packed)),
            Value::Object(fields) => {
                serializer.collect_map(fields.iter().map(|(name, field)| (name, Packed(field.clone()))))
            }
            plain => plain.serialize(serializer),
        }
    }
}

//! Reads and builds the stanzas of the fake WhatsApp.

use whatsapp_rust::wacore_binary::builder::NodeBuilder;
use whatsapp_rust::wacore_binary::{Jid, Node};

use super::whatsapp_people::Bundle;

pub(super) fn server() -> Jid {
    "s.whatsapp.net".parse().unwrap()
}

pub(super) fn result(id: &str, children: Vec<Node>) -> Node {
    let iq = NodeBuilder::new("iq").attr("from", server()).attr("id", id).attr("type", "result");
    if children.is_empty() { iq.build() } else { iq.children(children).build() }
}

pub(super) fn text(node: &Node, key: &str) -> String {
    node.attrs.get(key).map(|value| value.as_str().into_owned()).unwrap_or_default()
}

fn bytes(node: &Node, tag: &str) -> Vec<u8> {
    let child = node.get_optional_child(tag);
    child.and_then(content).unwrap_or_default()
}

/// The bytes a stanza holds.
pub(super) fn content(node: &Node) -> Option<Vec<u8>> {
    node.as_node_ref().content_bytes().map(<[u8]>::to_vec)
}

fn number(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte))
}

/// To whom a message goes, with what each is sent.
pub(super) fn addressed(stanza: &Node) -> Vec<(Jid, String, Vec<u8>)> {
    let sealed = |node: &Node| {
        let enc = node.get_optional_child("enc")?;
        Some((text(enc, "type"), content(enc)?))
    };
    let mut found = Vec::new();
    if let Some((kind, bytes)) = sealed(stanza) {
        found.push((text(stanza, "to").parse().unwrap(), kind, bytes));
    }
    let participants = stanza.get_optional_child("participants");
    for to in participants.into_iter().flat_map(|node| node.get_children_by_tag("to")) {
        if let Some((kind, bytes)) = sealed(to) {
            found.push((text(to, "jid").parse().unwrap(), kind, bytes));
        }
    }
    found
}

/// The bot's keys, as it gives them to the server.
pub(super) fn bundle(iq: &Node) -> Bundle {
    let signed = iq.get_optional_child("skey").unwrap();
    let one_time = iq.get_optional_child("list").unwrap().get_children_by_tag("key");
    Bundle {
        registration: number(&bytes(iq, "registration")),
        identity: bytes(iq, "identity"),
        signed: (number(&bytes(signed, "id")), bytes(signed, "value"), bytes(signed, "signature")),
        one_time: one_time.map(|key| (number(&bytes(key, "id")), bytes(key, "value"))).collect(),
    }
}

/// The devices of whoever is asked for: one each.
pub(super) fn devices(iq: &Node) -> Node {
    let asked = iq.get_optional_child("usync").and_then(|node| node.get_optional_child("list"));
    let users = asked.into_iter().flat_map(|list| list.get_children_by_tag("user")).map(|user| {
        let device = NodeBuilder::new("device").attr("id", 0_u32).build();
        let list = NodeBuilder::new("device-list").children([device]).build();
        let devices = NodeBuilder::new("devices").children([list]).build();
        NodeBuilder::new("user").attr("jid", text(user, "jid")).children([devices]).build()
    });
    let list = NodeBuilder::new("list").children(users.collect::<Vec<_>>()).build();
    NodeBuilder::new("usync").children([list]).build()
}

/// Returns the error response to a query.
pub(super) fn rejection(id: &str, code: u16) -> Node {
    let error = NodeBuilder::new("error").attr("code", code.to_string()).attr("text", "no");
    let iq = NodeBuilder::new("iq").attr("from", server()).attr("id", id);
    iq.attr("type", "error").children([error.build()]).build()
}

/// Returns the description of a group whose members have these phone numbers.
pub(super) fn group(address: &str, members: &[String]) -> Node {
    let members = members
        .iter()
        .map(|user| NodeBuilder::new("participant").attr("jid", Jid::pn(user)).build());
    NodeBuilder::new("group").attr("id", address).children(members.collect::<Vec<_>>()).build()
}

//! Validates and displays Block Kit, as Slack documents it.

use serde_json::{Value, json};

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a value and all objects within it, in order.
fn objects(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(list) => list.iter().flat_map(objects).collect(),
        Value::Object(map) => [value].into_iter().chain(map.values().flat_map(objects)).collect(),
        _ => Vec::new(),
    }
}

/// Returns the text that a user sees. Blocks replace the message's `text`.
pub(super) fn shown(body: &Value) -> String {
    if items(&body["blocks"]).next().is_none() {
        let text = body["text"].as_str().unwrap_or_default();
        return text.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&");
    }
    let rich = items(&body["blocks"]).filter(|block| block["type"] == "rich_text");
    let line = |part: &Value| -> String {
        items(&part["elements"]).filter_map(|element| element["text"].as_str()).collect()
    };
    rich.flat_map(|block| items(&block["elements"])).map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the mentions in a message that notify users.
pub(super) fn mentions(body: &Value) -> Vec<String> {
    let mut texts = vec![&body["text"], &body["markdown_text"], &body["initial_comment"]];
    let mut found = Vec::new();
    for object in objects(&body["blocks"]) {
        match object["type"].as_str() {
            Some("mrkdwn" | "markdown") => texts.push(&object["text"]),
            Some("user" | "usergroup" | "broadcast") => found.push(object.to_string()),
            _ => {}
        }
    }
    let texts = texts.into_iter().filter_map(Value::as_str);
    found
        .extend(texts.filter(|text| text.contains("<@") || text.contains("<!")).map(str::to_owned));
    found
}

/// Returns Slack's error for invalid blocks. Images on the host `missing.example` cannot be loaded.
pub(super) fn check(blocks: &Value) -> Result<(), &'static str> {
    let has =
        |text: &Value, max| text.as_str().is_some_and(|t| (1..=max).contains(&t.chars().count()));
    let holds = |list: &Value, max| (1..=max).contains(&items(list).count());
    let is_option = |option: &Value| {
        has(&option["text"]["text"], 75)
            && has(&option["value"], 150)
            && option.get("description").is_none_or(|text| has(&text["text"], 75))
    };
    let has_options =
        |of: &Value| holds(&of["options"], 100) && items(&of["options"]).all(is_option);
    let is_valid = |object: &Value| match object["type"].as_str().unwrap_or_default() {
        "text" => has(&object["text"], usize::MAX),
        "link" => has(&object["url"], usize::MAX),
        kind if kind.starts_with("rich_text") => holds(&object["elements"], usize::MAX),
        "section" => has(&object["text"]["text"], 3_000),
        "image" => {
            has(&object["alt_text"], 2_000)
                && has(&object["image_url"], 3_000)
                && !object["image_url"].to_string().contains("missing.example")
        }
        "actions" => {
            let ids: std::collections::BTreeSet<_> =
                items(&object["elements"]).map(|one| one["action_id"].as_str()).collect();
            holds(&object["elements"], 25) && ids.len() == items(&object["elements"]).count()
        }
        "button" => {
            has(&object["text"]["text"], 75)
                && object.get("value").is_none_or(|value| has(value, 2_000))
                && object.get("url").is_none_or(|url| has(url, 3_000))
        }
        "static_select" => {
            let is_group = |group: &Value| has_options(group) && has(&group["label"]["text"], 75);
            has(&object["placeholder"]["text"], 150)
                && (has_options(object) != holds(&object["option_groups"], 100))
                && items(&object["option_groups"]).all(is_group)
        }
        _ => true,
    };
    let all = objects(blocks);
    let texts = all.iter().filter_map(|object| object["text"].as_str());
    if texts.map(|text| text.chars().count()).sum::<usize>() > 12_000 {
        return Err("msg_blocks_too_long");
    }
    if items(blocks).count() > 50 || !all.into_iter().all(is_valid) {
        return Err("invalid_blocks");
    }
    Ok(())
}

/// Returns the action that a tap on this title reports. Slack escapes the title, and names its emoji.
pub(super) fn action(body: &Value, title: &str) -> Option<Value> {
    let as_reported = |chosen: &Value| {
        let mut chosen = chosen.clone();
        chosen["text"]["text"] = title.replace('&', "&amp;").replace('👍', ":+1:").into();
        chosen
    };
    let elements = items(&body["blocks"]).filter(|block| block["type"] == "actions");
    elements.flat_map(|block| items(&block["elements"])).find_map(|element| {
        let chosen = objects(element).into_iter().find(|one| one["text"]["text"] == title)?;
        let mut action = match element["type"].as_str()? {
            "button" => as_reported(chosen),
            kind => json!({
                "type": kind, "action_id": element["action_id"], "selected_option": as_reported(chosen),
            }),
        };
        action["block_id"] = "aB3".into();
        Some(action)
    })
}

//! WhatsApp Web and what is more than text: files, places and contacts that come, and each kind that goes.

use std::sync::Arc;

use botmesh::bot::{BotBuilder, Route};
use botmesh::content::Received;
use botmesh::testing::MemoryHub;
use whatsapp_rust::buffa::MessageField;
use whatsapp_rust::wacore::download::MediaType;
use whatsapp_rust::wacore::upload::encrypt_media;
use whatsapp_rust::waproto::whatsapp as wa;

use super::messages::{assert_all_as_text, everything};
use super::whatsapp_web::{Steps, eventually, hears, linked, start, whatsapp};
use support::whatsapp_api::WhatsAppApi;

const ANN: &str = "15550001";

fn describes(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |ctx| {
        let said = match ctx.message().received() {
            Received::File(file) => match ctx.media(ctx.text().parse()?).await {
                Ok(bytes) => format!("{:?} of {}", file.kind, String::from_utf8_lossy(&bytes)),
                Err(error) => format!("{error:?}").split(' ').take(1).collect(),
            },
            Received::Location(place) => format!("{} {}", place.latitude, place.longitude),
            Received::Contact(who) => format!("{}: {}", who.name, who.phone),
            other => format!("{other:?}"),
        };
        Ok(ctx.reply(said).await?)
    })
}

#[tokio::test]
async fn o5_a_linked_device_hears_files_places_and_contacts_and_says_each_kind_as_text() {
    let cat = encrypt_media(b"a cat", MediaType::Image).unwrap();
    let host = axum::Router::new().route("/v/cat.enc", axum::routing::get(cat.data_to_upload));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, host).await });
    let api = Arc::new(WhatsAppApi::start().await);
    let provider = whatsapp(&api, &Steps::default()).media_url(format!("http://{address}"));
    let provider = provider.per_minute(0);
    let (hub, chat) = (MemoryHub::new(), provider.chat(ANN));
    let a = start(&hub, provider, describes).await;
    linked(&api).await;
    api.person(ANN);

    let picture = |path: &str, key: [u8; 32], bytes_max: &str| wa::Message {
        image_message: MessageField::some(wa::message::ImageMessage {
            caption: Some(bytes_max.to_owned()),
            direct_path: Some(path.to_owned()),
            media_key: Some(key.to_vec()),
            ..Default::default()
        }),
        ..Default::default()
    };
    let location_message = MessageField::some(wa::message::LocationMessage {
        degrees_latitude: Some(47.5),
        degrees_longitude: Some(15.25),
        ..Default::default()
    });
    let contact_message = MessageField::some(wa::message::ContactMessage {
        display_name: Some("Bob".to_owned()),
        vcard: Some("BEGIN:VCARD\r\nFN:Bob\r\nitem1.TEL;waid=431:+43 1\r\nEND:VCARD".to_owned()),
        ..Default::default()
    });
    let cases = [
        (picture("/v/cat.enc?ccb=11-4", cat.media_key, "5"), "Photo of a cat"),
        (picture("/v/cat.enc", cat.media_key, "4"), "TooLarge"),
        (picture("/v/cat.enc", [0; 32], "5"), "Gone"),
        (picture("/v/dog.enc", cat.media_key, "5"), "Gone"),
        // A path that names a host.
        (picture(&format!("@{address}/v/cat.enc"), cat.media_key, "5"), "Gone"),
        (wa::Message { location_message, ..Default::default() }, "47.5 15.25"),
        (wa::Message { contact_message, ..Default::default() }, "Bob: +43 1"),
    ];
    for (n, (message, answer)) in cases.into_iter().enumerate() {
        api.says(ANN, None, &format!("A{n}"), &message).await;
        hears(&api, ANN, &[answer]).await;
    }

    for content in everything() {
        a.bot.handle().post(&chat, content).await.unwrap();
    }
    let mut texts = Vec::new();
    eventually("each kind has arrived", async || {
        texts.extend(api.heard(ANN).await.into_iter().map(|(_, text)| text));
        texts.len() >= everything().len()
    })
    .await;
    assert_all_as_text(&texts);
    a.bot.stop().await.unwrap();
}

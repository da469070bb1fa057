//! Uploads and downloads.

use botmesh::content::{File, MediaKind, Received};
use botmesh::provider::{FileError, Provider};

use super::*;

#[tokio::test]
async fn sl6_an_upload_keeps_its_place_and_can_be_deleted() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    api.fail_next("files.getUploadURLExternal", Fault::LostResponse);
    let report = Content::document(b"a;b\n".to_vec()).file_name("Grüße & more.csv");
    replica.post("C1/17.1", report.caption("<!here> report").tagged("r")).await;
    replica.post("C1/17.1", "after").await;
    world.shows("C1/17.1", &["<!here> report", "after"]).await;
    let id = api.messages("C1/17.1").remove(0).file.unwrap();
    let file = api.workspace().files[&id].clone();
    assert_eq!((&*file.name, &file.bytes[..]), ("Grüße & more.csv", &b"a;b\n"[..]));
    replica.post("C1/17.1", Content::text("withdrawn").replacing("r")).await;
    world.shows("C1/17.1", &["after", "withdrawn"]).await;
    world.until("the file is deleted", || !api.workspace().files.contains_key(&id)).await;
    assert_eq!(api.workspace().authorized_paths, [""; 0]);
    assert_eq!(api.workspace().notified, [""; 0]);
    assert_eq!(world.errors(), [""; 0]);
}

#[tokio::test]
async fn sl6_each_file_of_a_message_can_be_downloaded() {
    let world = World::new().await;
    let routes = |bot: BotBuilder| {
        bot.on(Route::Any.gather(Duration::from_millis(500)), async |ctx| {
            let mut lines = Vec::new();
            for message in ctx.messages() {
                let Received::File(file) = message.received() else { panic!("{message:?}") };
                let bytes = ctx.media_of(message, 100).await?;
                lines.push(format!("{:?} {bytes:?} {}", file.kind, message.text));
            }
            Ok(ctx.reply(lines.join("|")).await?)
        })
    };
    let (api, _replica) = (&world.api, world.start(world.socket_mode(), routes).await);
    // In a channel that is shared with another organization, Slack sends only the id.
    let shared = json!({ "id": api.file("b.pdf", "application/pdf", b"pdf")["id"], "file_access": "check_file_info" });
    let mut event = api.message("D1", "U1", "look");
    event["subtype"] = "file_share".into();
    event["files"] = json!([api.file("a.png", "image/png", b"png"), shared]);
    api.emit(event);
    world.shows("D1", &[r#"Photo b"png" look|Document b"pdf" "#]).await;
}

#[tokio::test]
async fn sl6_a_download_fails_with_its_cause_and_the_token_stays_with_slack() {
    let (world, elsewhere) = (World::new().await, SlackApi::start().await);
    let (api, slack) = (&world.api, world.socket_mode());
    let id = api.file("a.txt", "text/plain", b"12345")["id"].as_str().unwrap().to_owned();
    let (chat, file) = (slack.chat("D1"), File::new(MediaKind::Document, &id));
    let load = async |max| slack.load_file(&chat, &file, max).await;
    assert_eq!(load(5).await.unwrap(), "12345");
    assert_eq!(load(4).await, Err(FileError::TooLarge { max: 4 }));
    api.workspace().serves_login_page = true;
    assert!(load(100).await.unwrap_err().to_string().contains("a web page instead of the file"));
    let outside = elsewhere.url.replace("/api", "/files-pri/F0");
    for url in [outside.clone(), outside.replace("://", "://files.slack.com@")] {
        api.workspace().files.get_mut(&id).unwrap().external_url = Some(url);
        assert!(matches!(load(100).await, Err(FileError::NotAllowed { .. })));
    }
    assert_eq!(elsewhere.workspace().authorized_paths, [""; 0]);
    api.workspace().files.clear();
    assert!(matches!(load(100).await, Err(FileError::Gone { .. })));
    api.workspace().missing_scopes.insert("files:read");
    assert!(load(100).await.unwrap_err().to_string().contains("add the scope files:read"));
}

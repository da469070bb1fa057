//! Files as the recipient's phone sees them. The recordings in `files` were encoded by FFmpeg.

use botmesh::bot::PostError;
use botmesh::content::ContentError;
use botmesh::types::ChatKey;
use botmesh::{Content, markup};
use support::whatsapp_people::text_of;

use super::setup::{ANN_NUMBER, GROUP, JPEG, World, photo, silent};

const PNG: &[u8] = include_bytes!("files/wide.png");
const WEBP: &[u8] = include_bytes!("files/sticker.webp");
const VIDEO: &[u8] = include_bytes!("files/5s-upright.mp4");
const OPUS: &[u8] = include_bytes!("files/3s.ogg");
const MP3: &[u8] = include_bytes!("files/2s.mp3");
const M4A: &[u8] = include_bytes!("files/4s.m4a");
const PDF: &[u8] = b"%PDF-1.7\nmenu";

#[tokio::test]
async fn ww1_each_kind_of_file_arrives_intact_with_its_caption_and_type() {
    let (world, a) = World::linked(silent).await;
    for content in [
        Content::photo(PNG.to_vec()).caption(markup!("**Table** {}", "*7*")),
        Content::video(VIDEO.to_vec()).caption("The terrace"),
        Content::audio(MP3.to_vec()).caption("Our song"),
        Content::voice(OPUS.to_vec()),
        Content::document(PDF.to_vec()).file_name("Menü 1/2.pdf").caption("Today"),
        Content::sticker(WEBP.to_vec()),
    ] {
        a.post(ANN_NUMBER, content).await;
    }
    let [image, video, audio, caption, voice, document, sticker] = world.shown().await;
    let files = [&image, &video, &audio, &voice, &document, &sticker];
    let downloaded = files.map(|message| world.api.media.download(message));
    assert_eq!(downloaded, [PNG, VIDEO, MP3, OPUS, PDF, WEBP]);
    let (image, video, audio) = (image.image_message, video.video_message, audio.audio_message);
    let (voice, document) = (voice.audio_message, document.document_message);
    let sticker = sticker.sticker_message;
    assert_eq!(
        [&image.mimetype, &video.mimetype, &audio.mimetype, &document.mimetype, &sticker.mimetype]
            .map(|mime| mime.as_deref().unwrap()),
        ["image/png", "video/mp4", "audio/mpeg", "application/pdf", "image/webp"]
    );
    assert_eq!(
        [&image.caption, &video.caption, &document.caption].map(|text| text.as_deref().unwrap()),
        ["*Table* ∗7∗", "The terrace", "Today"]
    );
    assert_eq!(text_of(&caption), "Our song", "audio cannot have a caption");
    assert_eq!((audio.ptt, voice.ptt), (Some(false), Some(true)));
    assert_eq!(document.file_name.as_deref(), Some("Menü 1_2.pdf"));
    assert_eq!((sticker.width, sticker.is_animated), (Some(512), Some(false)));
}

#[tokio::test]
async fn ww1_a_file_that_phones_cannot_show_becomes_a_document_or_an_error() {
    let (world, a) = World::linked(silent).await;
    let gif = b"GIF89a\x01\0\x01\0\0\0\0;";
    a.post(ANN_NUMBER, Content::photo(gif.to_vec())).await;
    a.post(ANN_NUMBER, photo().caption("x".repeat(1_025))).await;
    a.post(ANN_NUMBER, Content::photo("https://shop.example/p.png")).await;
    let [document, image, caption, link] = world.shown().await;
    assert_eq!(world.api.media.download(&document), gif);
    assert_eq!(document.document_message.file_name.as_deref(), Some("document.gif"));
    assert_eq!((&image.image_message.caption, text_of(&caption).len()), (&None, 1_025));
    assert_eq!(text_of(&link), "https://shop.example/p.png");

    let (bot, chat) = (a.bot.handle(), ChatKey::new("wa", ANN_NUMBER));
    let error = bot.post(&chat, Content::photo(b"Not found".to_vec())).await.unwrap_err();
    assert!(error.to_string().contains("a photo must be JPEG or PNG"), "{error}");
    let error = bot.post(&chat, Content::document(vec![0; (50 << 20) + 1])).await.unwrap_err();
    assert!(matches!(error, PostError::Content(ContentError::LargeFile { .. })), "{error}");
}

#[tokio::test]
async fn ww1_a_file_for_several_chats_is_uploaded_once_for_each_kind() {
    let (world, a) = World::linked(silent).await;
    a.post(ANN_NUMBER, photo()).await;
    let [direct] = world.shown().await;
    a.post(GROUP, photo().caption("For all")).await;
    a.post(GROUP, Content::document(JPEG.to_vec())).await;
    let [in_group, document] = world.shown().await;
    for message in [&direct, &in_group, &document] {
        assert_eq!(world.api.media.download(message), JPEG);
    }
    assert_eq!(in_group.image_message.caption.as_deref(), Some("For all"));
    assert_eq!(world.api.media.attempts(), 2);
}

/// WhiskeySockets/Baileys#665. From 5 MiB, the client first asks whether it can resume an upload.
#[tokio::test]
async fn ww1_a_large_document_is_uploaded() {
    let (world, a) = World::linked(silent).await;
    let large = [PDF, &vec![7; 5 << 20]].concat();
    a.post(ANN_NUMBER, Content::document(large.clone())).await;
    let [document] = world.shown().await;
    assert!(world.api.media.download(&document) == large);
}

/// devlikeapro/waha#901: without its dimensions, an image is cropped to a square.
#[tokio::test]
async fn ww1_an_image_has_its_dimensions() {
    let (world, a) = World::linked(silent).await;
    a.post(ANN_NUMBER, photo()).await;
    a.post(ANN_NUMBER, Content::photo(PNG.to_vec())).await;
    for message in world.shown::<2>().await {
        let image = message.image_message;
        assert_eq!((image.width, image.height), (Some(64), Some(32)));
    }
}

/// adiwajshing/Baileys#189 and FaserF/ha-whatsapp#50: recordings are shown with a duration of 0:00.
#[tokio::test]
async fn ww1_a_recording_has_its_duration_and_a_damaged_one_is_still_sent() {
    let (world, a) = World::linked(silent).await;
    for bytes in [MP3, OPUS, M4A, &OPUS[..60], &M4A[..M4A.len() - 9], &MP3[..12]] {
        a.post(ANN_NUMBER, Content::audio(bytes.to_vec())).await;
    }
    let seconds = world.shown::<6>().await.map(|message| message.audio_message.seconds);
    assert_eq!(seconds, [Some(2), Some(3), Some(4), None, None, None]);
    a.post(ANN_NUMBER, Content::video(VIDEO.to_vec())).await;
    let [video] = world.shown().await.map(|message| message.video_message);
    assert_eq!((video.seconds, video.width, video.height), (Some(5), Some(32), Some(64)));
}

/// WhiskeySockets/Baileys#768 and adiwajshing/Baileys#1877: phones do not play audio with the wrong type.
#[tokio::test]
async fn ww1_audio_has_the_type_of_its_contents_and_only_opus_is_a_voice_message() {
    let (world, a) = World::linked(silent).await;
    for bytes in [OPUS, MP3, M4A] {
        a.post(ANN_NUMBER, Content::voice(bytes.to_vec()).file_name("voice.ogg")).await;
    }
    let shown = world.shown::<3>().await.map(|message| message.audio_message);
    assert_eq!(
        shown.each_ref().map(|audio| (audio.mimetype.as_deref().unwrap(), audio.ptt.unwrap())),
        [("audio/ogg; codecs=opus", true), ("audio/mpeg", false), ("audio/mp4", false)]
    );
}

/// wwebjs/whatsapp-web.js#2097 and wppconnect-team/wa-js#2121: the file name replaces the caption.
#[tokio::test]
async fn ww1_a_file_name_is_never_a_caption() {
    let (world, a) = World::linked(silent).await;
    let document = Content::document(PDF.to_vec()).file_name("menu.pdf");
    a.post(ANN_NUMBER, document.clone()).await;
    a.post(ANN_NUMBER, document.caption("Today")).await;
    let shown = world.shown::<2>().await.map(|message| message.document_message);
    assert_eq!(
        shown.each_ref().map(|one| (one.file_name.as_deref(), one.caption.as_deref())),
        [(Some("menu.pdf"), None), (Some("menu.pdf"), Some("Today"))]
    );
}

# Runs one node as an unprivileged user, with its data in the volume /data.
#
#   cargo build --profile dist --features otlp
#   docker build --file cluster/Dockerfile --tag botmesh .
#
# To package your own bot, pass its binary: --build-arg BOT=target/dist/my-bot
ARG BASE=debian:bookworm-slim
FROM ${BASE}
ARG BOT=target/dist/botmesh
RUN useradd --system --uid 10001 --home-dir /data --create-home bot
COPY ${BOT} /usr/local/bin/bot
USER bot
VOLUME /data
EXPOSE 8101 9101
ENV BOTMESH_DIR=/data/node BOTMESH_PUBLIC=0.0.0.0:8101 BOTMESH_CLUSTER=0.0.0.0:9101
# Nothing on the public listener is open to anyone. Variables take precedence over a configuration file.
ENV BOTMESH_WEBCHAT=signed BOTMESH_WEBHOOK_REPLIES=signed BOTMESH_DEMO_WEBHOOK=false
# The supervisor reports a crash to the cluster immediately, restarts the bot, and forwards signals to it.
ENTRYPOINT ["bot", "supervise", "--", "bot"]
CMD ["run"]

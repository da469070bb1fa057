# A node in a container: the program, a user without rights, and a directory for its data.
#
#   cargo build --profile dist
#   docker build --file cluster/Dockerfile --tag botmesh .
#
# For a bot of your own, name its binary: --build-arg BOT=target/dist/my-bot
FROM debian:bookworm-slim
ARG BOT=target/dist/botmesh
RUN useradd --system --uid 10001 --home-dir /data --create-home bot
COPY ${BOT} /usr/local/bin/bot
USER bot
VOLUME /data
EXPOSE 8101 9101
ENV BOTMESH_DIR=/data/node BOTMESH_PUBLIC=0.0.0.0:8101 BOTMESH_CLUSTER=0.0.0.0:9101
# The supervisor tells the group at once when the bot's process dies, and starts it again. It passes signals on.
ENTRYPOINT ["bot", "supervise", "--", "bot"]
CMD ["run"]

"""Botmesh for Python: write a bot with `Bot`, or coordinate your own processes with `Mesh`.

bot = Bot()

@bot.on_message()
async def echo(ctx: Context) -> None:
    await ctx.say(f"You said: {ctx.text}")

bot.run()  # start it with `botmesh up -- python bot.py`
"""

from ._bot import Bot
from ._content import Content, Sendable
from ._context import Context, Shared, Waiting
from ._conversation import Conversation
from ._held import Acquiring, Checkpoint, Held
from ._keys import chat_key
from ._mesh import Mesh, Turn
from ._message import Choice, Contact, File, Location, Message, PastMessage
from ._questions import Signal
from ._recorded import Streamed
from .errors import (
    BotmeshError,
    ConversationEnded,
    CoordinationUnavailableError,
    InvalidAnswerError,
    LeaseLostError,
    NoAnswerError,
    NoRetry,
    OperationError,
    RefusedError,
    RetryAfter,
    RevisionMismatchError,
    ServiceDown,
    TooLongError,
    UnstorableResult,
)

__all__ = [
    "Acquiring",
    "Bot",
    "BotmeshError",
    "Checkpoint",
    "Choice",
    "Contact",
    "Content",
    "Context",
    "Conversation",
    "ConversationEnded",
    "CoordinationUnavailableError",
    "File",
    "Held",
    "InvalidAnswerError",
    "LeaseLostError",
    "Location",
    "Mesh",
    "Message",
    "NoAnswerError",
    "NoRetry",
    "OperationError",
    "PastMessage",
    "RefusedError",
    "RetryAfter",
    "RevisionMismatchError",
    "Sendable",
    "ServiceDown",
    "Shared",
    "Signal",
    "Streamed",
    "TooLongError",
    "Turn",
    "UnstorableResult",
    "Waiting",
    "chat_key",
]

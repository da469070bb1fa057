"""An asyncio client for a Botmesh cluster: per-chat turns, leader election, locks and checkpoints.

async with Mesh("http://10.0.0.1:9101,http://10.0.0.2:9101", secret=secret, prefix="shop") as mesh:
    async with mesh.turn("telegram:42") as turn:
        count = (await turn.checkpoint.load() or 0) + 1
        await turn.checkpoint.save(count)
"""

from ._held import Acquiring, Checkpoint, Held
from ._keys import chat_key
from ._mesh import Mesh, Turn
from .errors import (
    BotmeshError,
    CoordinationUnavailableError,
    LeaseLostError,
    RefusedError,
    RevisionMismatchError,
)

__all__ = [
    "Acquiring",
    "BotmeshError",
    "Checkpoint",
    "CoordinationUnavailableError",
    "Held",
    "LeaseLostError",
    "Mesh",
    "RefusedError",
    "RevisionMismatchError",
    "Turn",
    "chat_key",
]

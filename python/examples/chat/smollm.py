"""SmolLM2-135M-Instruct by Hugging Face, evaluated with numpy to keep the example's install small.

Any library that yields tokens can take the place of this module.
"""

import json
from collections.abc import Iterable, Iterator

import numpy as np
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

REPOSITORY = "HuggingFaceTB/SmolLM2-135M-Instruct"
Cache = list[tuple[np.ndarray, np.ndarray]]
"""The keys and values of the earlier tokens, for each layer."""


class SmolLm:
    def __init__(self) -> None:
        with open(hf_hub_download(REPOSITORY, "config.json")) as file:  # noqa: PTH123
            self.config = json.load(file)
        self.tokenizer = Tokenizer.from_file(
            hf_hub_download(REPOSITORY, "tokenizer.json")
        ).compile()
        self.weights = read_bfloat16(hf_hub_download(REPOSITORY, "model.safetensors"))
        self.head_size = self.config["hidden_size"] // self.config["num_attention_heads"]

    def generate(
        self, question: str, max_tokens: int, history: Iterable[tuple[str, str]] = ()
    ) -> Iterator[str]:
        """Yield the most likely tokens of the answer."""
        prompt = "<|im_end|>\n".join(
            f"<|im_start|>user\n{asked}<|im_end|>\n<|im_start|>assistant\n{answer}"
            for asked, answer in [*history, (question, "")]
        )
        ids = list(self.tokenizer.encode(prompt).ids)
        empty = np.empty((self.config["num_key_value_heads"], 0, self.head_size), np.float32)
        cache = [(empty, empty)] * self.config["num_hidden_layers"]
        unfinished: list[int] = []
        for _ in range(max_tokens):
            ids = [int(self.logits(ids, cache).argmax())]
            if ids == [self.config["eos_token_id"]]:
                return
            unfinished += ids
            # A character may span several tokens.
            text = self.tokenizer.decode(unfinished)
            if not text.endswith("\ufffd"):
                unfinished.clear()
                yield text

    def logits(self, ids: list[int], cache: Cache) -> np.ndarray:
        embeddings = self.weights["model.embed_tokens.weight"]
        x = embeddings[ids]
        for layer in range(len(cache)):
            name = f"model.layers.{layer}"
            x = x + self.attend(self.normalize(x, f"{name}.input_layernorm"), layer, cache)
            y = self.normalize(x, f"{name}.post_attention_layernorm")
            gate = self.project(y, f"{name}.mlp.gate_proj")
            hidden = gate * (1 + np.tanh(gate / 2)) / 2 * self.project(y, f"{name}.mlp.up_proj")
            x = x + self.project(hidden, f"{name}.mlp.down_proj")
        return np.asarray(embeddings @ self.normalize(x[-1], "model.norm"))

    def attend(self, x: np.ndarray, layer: int, cache: Cache) -> np.ndarray:
        name, count = f"model.layers.{layer}.self_attn", len(x)
        queries, keys, values = (
            self.project(x, f"{name}.{part}_proj").reshape(count, -1, self.head_size).swapaxes(0, 1)
            for part in "qkv"
        )
        old_keys, old_values = cache[layer]
        positions = old_keys.shape[1] + np.arange(count)
        keys = np.concatenate([old_keys, self.rotate(keys, positions)], axis=1)
        values = np.concatenate([old_values, values], axis=1)
        cache[layer] = (keys, values)
        # Several query heads share each key head.
        groups = self.rotate(queries, positions).reshape(len(keys), -1, count, self.head_size)
        scores = groups @ keys[:, None].swapaxes(2, 3) / self.head_size**0.5
        scores = np.where(np.arange(keys.shape[1]) <= positions[:, None], scores, -np.inf)
        weights = np.exp(scores - scores.max(-1, keepdims=True))
        heads = weights / weights.sum(-1, keepdims=True) @ values[:, None]
        merged = heads.reshape(-1, count, self.head_size).swapaxes(0, 1).reshape(count, -1)
        return self.project(merged, f"{name}.o_proj")

    def rotate(self, x: np.ndarray, positions: np.ndarray) -> np.ndarray:
        speeds = self.config["rope_theta"] ** -(np.arange(0, self.head_size, 2) / self.head_size)
        angles = np.outer(positions, speeds).astype(np.float32)
        (first, second), cos, sin = np.split(x, 2, axis=-1), np.cos(angles), np.sin(angles)
        return np.concatenate([first * cos - second * sin, second * cos + first * sin], axis=-1)

    def normalize(self, x: np.ndarray, name: str) -> np.ndarray:
        scale = np.sqrt((x * x).mean(-1, keepdims=True) + self.config["rms_norm_eps"])
        return np.asarray(x / scale * self.weights[f"{name}.weight"])

    def project(self, x: np.ndarray, name: str) -> np.ndarray:
        return np.asarray(x @ self.weights[f"{name}.weight"].T)


def read_bfloat16(path: str) -> dict[str, np.ndarray]:
    """Read a safetensors file whose values are the upper halves of `float32` values."""
    file = np.memmap(path, mode="r")
    start = 8 + int(file[:8].view("<u8")[0])
    tensors = json.loads(file[8:start].tobytes())
    tensors.pop("__metadata__", None)

    def read(first: int, end: int) -> np.ndarray:
        halves = np.asarray(file[start + first : start + end]).view("<u2")
        return (halves.astype(np.uint32) << 16).view(np.float32)

    return {name: read(*at["data_offsets"]).reshape(at["shape"]) for name, at in tensors.items()}

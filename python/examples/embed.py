"""A worker that computes text embeddings with the MiniLM model.

The worker joins the group `embedders`, which `nearest.rs` calls. To run the worker:

    pip install huggingface_hub numpy onnxruntime 'tokenizers>=1'
    python embed.py                                    # downloads the 23 MB model on first use
    python -m tellwire run embed:node --processes 2    # alternatively, a process per core
"""

import numpy as np
from huggingface_hub import hf_hub_download
from onnxruntime import InferenceSession
from tokenizers import Padding, Tokenizer, Truncation

import tellwire


@tellwire.message("embed.v1.Text")
class Text:
    body: str


@tellwire.message("embed.v1.Vector")
class Vector:
    values: list[float]


class Model:
    """all-MiniLM-L6-v2, which maps texts with similar meanings to nearby 384-element vectors."""

    def __init__(self) -> None:
        def file(name: str) -> str:
            return hf_hub_download("Xenova/all-MiniLM-L6-v2", name)

        self.session = InferenceSession(file("onnx/model_quantized.onnx"))
        tokenizer = Tokenizer.from_file(file("tokenizer.json"))
        tokenizer.padding, tokenizer.truncation = Padding(), Truncation(max_length=256)
        self.tokenizer = tokenizer.compile()

    def encode(self, texts: list[str]) -> np.ndarray:
        tokens = self.tokenizer.encode_batch(texts)
        ids = np.array([encoding.ids for encoding in tokens])
        mask = np.array([encoding.attention_mask for encoding in tokens])
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        (states, *_) = self.session.run(None, inputs)
        means = (np.asarray(states) * mask[:, :, None]).sum(1) / mask.sum(1)[:, None]
        return np.asarray(means / np.linalg.norm(means, axis=1, keepdims=True))


ENDPOINT = "tcp://127.0.0.1:2551"
model, node = Model(), tellwire.Node("Search", listen=ENDPOINT, seeds=[ENDPOINT], env="SEARCH")


@node.actor("/user/embed", group="embedders", batch=32)
def embed(texts: list[Text]) -> list[Vector]:
    return [Vector(values) for values in model.encode([text.body for text in texts]).tolist()]


if __name__ == "__main__":
    node.run()

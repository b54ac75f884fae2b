"""The worker from the Python guide, with a stand-in model that counts letters."""

from shared import Text, Vector

import tellwire

node = tellwire.Node("Search", env="FIRST")


@node.actor("/user/embed", group="embedders", batch=32)
def embed(texts: list[Text]) -> list[Vector]:
    return [Vector([float(len(text.body))]) for text in texts]


if __name__ == "__main__":
    node.run()
    print("exited cleanly", flush=True)

import random
import re

import pytest
from repl_broker._sse import EVENT_BYTES_MAX, Parser


def parse(*chunks):
    parser = Parser()
    return [tuple(event) for chunk in chunks for event in parser.feed(chunk)]


@pytest.mark.parametrize(
    ("stream", "events"),
    [
        ("data: a\ndata:b\ndata:  c\n\n", [("message", "a\nb\n c", "")]),
        ("\ufeffevent: e\r\nid: 1\rdata\r\n\r\ndata: a\r\r", [("e", "", "1"), ("message", "a", "1")]),
        ("data: a\u2028b\x85c\x0bd\x0ce\x1cé\n\n", [("message", "a\u2028b\x85c\x0bd\x0ce\x1cé", "")]),
        (": comment\nevent: forgotten\n\nid: \0\nother: a\ndata: a\n\n", [("message", "a", "")]),
        ("\n\ufeffdata: a\n\ndata: unfinished\n", []),
    ],
)
def test_a_stream_may_be_split_at_any_byte(stream, events):
    stream = stream.encode()
    for at in range(len(stream)):
        assert parse(stream[:at], b"", stream[at:]) == events


def test_stray_text_is_kept_up_to_a_limit():
    parser = Parser()
    assert not list(parser.feed(b": comment\n \nretry: x\nid: \0\n{\n" + b"x" * 2_000))
    parser.end()
    assert (parser.take_stray_text(), parser.take_stray_text()) == ("{\n" + "x" * 998, "")


def test_retry_takes_only_digits():
    parser = Parser()
    assert not list(parser.feed("retry: 1500\nretry: 1.5\nretry: -1\nretry: ٣\nretry\n".encode()))
    assert parser.retry == 1.5


@pytest.mark.parametrize("chunk", [b"x" * 2**20, b"data: " + b"x" * 2**20 + b"\n"], ids=["one line", "many lines"])
def test_an_endless_event_is_refused(chunk):
    with pytest.raises(ValueError, match="too large: the limit is 16 MiB"):
        parse(*[chunk] * (EVENT_BYTES_MAX // 2**20 + 1))


def parse_as_the_standard_says(stream):
    events, type, data, id = [], "", "", ""
    for line in re.split("\r\n|\n|\r", stream.decode(errors="replace").removeprefix("\ufeff"))[:-1]:
        name, value = re.fullmatch("([^:]*):? ?(.*)", line).groups()
        if not line:
            events += [(type or "message", data[:-1], id)] if data else []
            type = data = ""
        elif name == "data":
            data += value + "\n"
        elif name == "event":
            type = value
        elif name == "id" and "\0" not in value:
            id = value
    return events


def test_random_streams_in_random_chunks_are_parsed_as_the_standard_says():
    words = [b"data", b"data: ", b"event:", b"id: ", b"retry:", b":", b" ", b"\n", b"\n\n", b"\r", b"\r\n", b"\0", b"7"]
    words += ["é".encode(), "\u2028".encode(), "\ufeff".encode(), b"\xff", b"\xe2\x80"]
    dice = random.Random(1)
    for _ in range(5_000):
        stream = b"".join(dice.choices(words, k=dice.randrange(60)))
        cuts = sorted(dice.choices(range(len(stream) + 1), k=dice.randrange(12)))
        chunks = [stream[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True)]
        assert parse(*chunks) == parse_as_the_standard_says(stream), chunks

import {createParser as createReference} from 'eventsource-parser'
import {describe, expect, test} from 'vitest'

import {createParser, EVENT_CHARS_MAX, type StreamEvent} from '../src/protocol/parser.js'

const utf8 = new TextEncoder()

interface Parsed {
  events: StreamEvent[]
  retries: number[]
}

function parse(...chunks: readonly (string | Uint8Array)[]): Parsed {
  const parsed: Parsed = {events: [], retries: []}
  const feed = createParser({event: (event) => parsed.events.push(event), retry: (ms) => parsed.retries.push(ms)})
  for (const chunk of chunks) feed(typeof chunk === 'string' ? utf8.encode(chunk) : chunk)
  return parsed
}

/** The algorithm of the standard, line by line, as a slow reference. */
function reference(bytes: Uint8Array): Parsed {
  const parsed: Parsed = {events: [], retries: []}
  const lines = new TextDecoder()
    .decode(bytes)
    .replace(/\r\n|\r/g, '\n')
    .split('\n')
    .slice(0, -1)
  let [data, type, id] = ['', '', '']
  for (const line of lines) {
    if (line === '') {
      if (data !== '') parsed.events.push({type: type || 'message', data: data.replace(/\n$/, ''), id})
      ;[data, type] = ['', '']
      continue
    }
    if (line.startsWith(':')) continue
    const [, field = line, value = ''] = /^([^:]*): ?([^]*)$/.exec(line) ?? []
    if (field === 'event') type = value
    if (field === 'data') data += `${value}\n`
    if (field === 'id' && !value.includes('\0')) id = value
    if (field === 'retry' && /^[0-9]+$/.test(value)) parsed.retries.push(Number(value))
  }
  return parsed
}

const FIXTURES: Record<string, string> = {
  'as the broker writes it':
    ':\nretry: 1500\nid: k7qmaaaa-1\ndata: {"value":"ü \u2028"}\n\n:\nevent: repl.ready\nid: k7qmaaaa-1\ndata: {}\n\n',
  'every kind of line end': 'data: a\rdata: b\ndata: c\r\n\r\n\rdata: d\n\ndata: e\r\r\ndata: f\n\n',
  'a byte order mark': '\ufeffdata: first\n\n\ufeffdata: not a field\ndata: second\n\n',
  'fields without colon or value': 'data\n\ndata:\n\ndata: \n\ndata:  two\n\nevent\ndata: x\n\nid\ndata: y\n\n',
  'ids that persist, and invalid ones':
    'id: 1\ndata: a\n\ndata: b\n\nid: 2\n\ndata: c\n\nid: 3\0\ndata: d\n\nid:\ndata: e\n\n',
  'events without data': 'event: ghost\n\n: comment\n\nretry: 5\n\nevent: a\ndata: b\n\ndata: c\n\n',
  'invalid retry times': 'retry: 1.5\nretry: x\nretry: \nretry: 007\nretry: -1\ndata: a\n\n',
  'four bytes a character': 'data: 😀😀\nid: 😀\n\ndata: \ud83d lonely\n\n',
  'an end without a blank line': 'data: whole\n\ndata: half\nid: 9\n',
}

describe('the parser', () => {
  test.each(Object.entries(FIXTURES))('reads %s, wherever the chunks are split', (_, text) => {
    const bytes = utf8.encode(text)
    const expected = reference(bytes)
    expect(parse(bytes)).toEqual(expected)
    expect(parse(...Array.from(bytes, (byte) => Uint8Array.of(byte)))).toEqual(expected)
    for (let cut = 0; cut <= bytes.length; cut++) {
      expect(parse(bytes.slice(0, cut), bytes.slice(cut)), `cut at ${cut}`).toEqual(expected)
    }
  })

  test('replaces invalid UTF-8 as the standard does, and holds back incomplete characters', () => {
    const bytes = Uint8Array.of(...utf8.encode('data: a'), 0xff, 0xe2, 0x82, ...utf8.encode('b\n\ndata: '), 0xf0, 0x9f)
    for (let cut = 0; cut <= bytes.length; cut++) {
      expect(parse(bytes.slice(0, cut), bytes.slice(cut)).events).toEqual([
        {type: 'message', data: 'a\ufffd\ufffdb', id: ''},
      ])
    }
  })

  test('agrees with the standard and with eventsource-parser on 20,000 random streams', () => {
    const next = seeded(7)
    const pieces = [
      ...'data id event retry : x 1 ü 😀'.split(' '),
      ': ',
      ' ',
      '\n',
      '\r',
      '\r\n',
      '\n\n',
      '\ufeff',
      '\0',
    ]
    for (let sample = 0; sample < 20_000; sample++) {
      const text = Array.from({length: next(30)}, () => pieces[next(pieces.length)]).join('')
      const bytes = utf8.encode(text)
      const cuts = Array.from({length: next(4)}, () => next(bytes.length + 1)).sort((a, b) => a - b)
      const chunks = [0, ...cuts].map((cut, n) => bytes.slice(cut, cuts[n] ?? bytes.length))
      const {events, retries} = parse(...chunks)
      expect({events, retries}, JSON.stringify(text)).toEqual(reference(bytes))

      const theirs: {type: string; data: string}[] = []
      const parser = createReference({onEvent: ({event, data}) => theirs.push({type: event || 'message', data})})
      // eventsource-parser takes text. It handles a byte order mark only at the very start, and a final CR only with
      // what follows.
      parser.feed(new TextDecoder().decode(bytes))
      if (text.endsWith('\r')) continue
      expect(
        events.map(({type, data}) => ({type, data})),
        JSON.stringify(text),
      ).toEqual(theirs)
    }
  })

  test('rejects an event that is larger than any broker sends', () => {
    const chunk = utf8.encode('x'.repeat(1024 * 1024))
    const chunks = (count: number): Uint8Array[] => Array.from({length: count}, () => chunk)
    expect(() => parse('data: ', ...chunks(EVENT_CHARS_MAX / chunk.length))).toThrow(RangeError)
    expect(() => parse('data: ', ...chunks(17))).toThrow('the limit is 16 MiB')
    const line = [utf8.encode('data: '), chunk, utf8.encode('\n')]
    expect(() => parse(...Array.from({length: 17}, () => line).flat())).toThrow(RangeError)
    expect(parse('data: ', ...chunks(15), '\n\n').events[0]?.data.length).toBe(15 * chunk.length)
  })
})

/** A seeded random number generator: integers below a bound. */
function seeded(seed: number): (bound: number) => number {
  let state = seed
  return (bound) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0
    return Math.floor((state / 2 ** 32) * bound)
  }
}

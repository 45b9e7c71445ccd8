import {includes, RETENTION} from '../topics.js'

export interface Content {
  readonly value: unknown
  readonly type?: string | undefined
  readonly key?: string | undefined
}

/** A message as it was published. It stays the same object in a restored log. */
export interface Entry extends Content {
  readonly topic: string
  readonly position: number
  readonly seq: number
  readonly time: number
}

/** A deletion has the position of the last message before it. */
export interface Deletion {
  readonly topic: string
  readonly position: number
}

export function parseCursor(cursor: string): {epoch: string; position: number} | undefined {
  const [, epoch, position] = /^(\w{8})-(\d+)$/.exec(cursor) ?? []
  return epoch ? {epoch, position: Number(position)} : undefined
}

/** The messages of one epoch. It also remembers those that are gone, so that the checks know what a client has missed. */
export class Log {
  readonly epoch: string
  readonly entries: Entry[] = []
  readonly deletions: Deletion[] = []
  /** The messages that can't be read any more, with the reason that a gap gives. */
  readonly losses = new Map<Entry, 'retention' | 'recreated'>()
  /** The topics that exist, in the order of their creation, with all their messages since then. */
  readonly topics = new Map<string, Entry[]>()

  constructor(epoch: number) {
    this.epoch = `${epoch}`.padStart(8, '0')
  }

  get position(): number {
    return this.entries.length
  }

  cursor(position = this.position): string {
    return `${this.epoch}-${position}`
  }

  entryAt(id: string): Entry {
    const entry = this.entries[(parseCursor(id)?.position ?? 0) - 1]
    if (!entry) throw new Error(`no message has the id ${id}`)
    return entry
  }

  /** All messages that these topics and patterns have ever had. */
  select(names: readonly string[]): Entry[] {
    return this.entries.filter(({topic}) => includes(names, topic))
  }

  retained(names: readonly string[]): Entry[] {
    return this.select(names).filter((entry) => !this.losses.has(entry))
  }

  /** The message as the HTTP API shows it. */
  toJson({topic, position, seq, value, type, time}: Entry): object {
    return {id: this.cursor(position), topic, seq, value, headers: {}, createdAt: new Date(time).toJSON(), type}
  }

  append(topic: string, {value, type, key}: Content, time: number): Entry {
    const seq = (this.topics.get(topic)?.length ?? 0) + 1
    const entry = {topic, position: this.position + 1, seq, time, value, type, key}
    this.#store(entry)
    return entry
  }

  delete(topic: string): void {
    for (const entry of this.select([topic])) this.losses.set(entry, 'recreated')
    this.topics.delete(topic)
    this.deletions.push({topic, position: this.position})
  }

  /** The next epoch's log, restored from a backup that was taken at a position. */
  restore(position: number): Log {
    const restored = new Log(Number(this.epoch) + 1)
    for (const entry of this.entries.slice(0, position)) {
      restored.#store(entry)
      for (const deletion of this.deletions) {
        if (deletion.position === entry.position) restored.delete(deletion.topic)
      }
    }
    return restored
  }

  #store(entry: Entry): void {
    const ofTopic = this.topics.get(entry.topic) ?? []
    ofTopic.push(entry)
    this.topics.set(entry.topic, ofTopic)
    this.entries.push(entry)

    const evicted = ofTopic.at(-1 - (RETENTION[entry.topic] ?? Infinity))
    if (evicted) this.losses.set(evicted, 'retention')
  }
}

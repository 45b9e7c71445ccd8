import type {Cursor} from './cursor.js'

/** A stored message. */
export interface Message<T = unknown, Topic extends string = string> {
  /** Its position in the cluster's global order. Reading can resume after it, on any node. */
  readonly id: Cursor
  readonly topic: Topic
  /** Its number within the topic, from 1. */
  readonly seq: number
  readonly value: T
  /** Headers set by the publisher. On inboxes and topics of `--sender`, the broker sets `repl.sender`. */
  readonly headers: Readonly<Record<string, string>>
  /** RFC 3339 with milliseconds, by the leader's clock. */
  readonly createdAt: string
  /** The type that the publisher gave it. */
  readonly type?: string
  /** Whether it is the final message, which closes its topic. */
  readonly end?: true
}

/** Confirms that a message is on the disks of a majority of nodes. */
export interface Acknowledgement {
  readonly id: Cursor
  readonly seq: number
  /** Whether it was a duplicate: an earlier attempt with the same idempotency key had already stored it. */
  readonly repeated: boolean
}

/** Reports that a subscription missed messages. */
export interface Gap {
  /** The cursor from which it tried to resume. */
  readonly requested: Cursor
  /** The first message that is still available. */
  readonly firstAvailable: Cursor
  /**
   * `retention`: the messages expired. `overrun`: they expired before the subscriber got to them. `epoch`: the cursor
   * is from another cluster, or from before a disaster recovery. `recreated`: the topic was deleted and created again.
   */
  readonly reason: 'retention' | 'overrun' | 'epoch' | 'recreated'
  /** The topics affected, at most 100; empty if it could be any. */
  readonly topics: readonly string[]
}

/** How much a topic keeps. The limit that is reached first applies. */
export interface Retention {
  /** 0: nothing is kept, subscribers get live messages only. */
  readonly maxMessages?: number
  readonly maxBytes?: number
  readonly maxAgeSeconds?: number
}

export interface Topic {
  readonly name: string
  readonly messages: number
  readonly bytes: number
  /** The `seq` of the oldest retained message, or `nextSeq` if there is none. */
  readonly firstSeq: number
  readonly nextSeq: number
  /** Streams of the topic on the node that responded. */
  readonly subscribers: number
  readonly retention: Required<Retention>
  /** Whether the cluster tracks who is subscribed. */
  readonly presence: boolean
  /** The topic to which joins and leaves are appended. Absent: none. */
  readonly presenceLog?: string
  /** The topic is deleted after this long without a publish. Absent: never. */
  readonly expireAfterSeconds?: number
  /** The topic is ended after this long without a publish. Absent: never. */
  readonly endAfterSeconds?: number
  /** The permission required to end the topic. Absent: `publish`. */
  readonly endPermission?: 'publish' | 'manage'
  /** A warning that the settings may not work as intended. Usually absent. */
  readonly warning?: string
  /** Whether the topic's final message has been published. */
  readonly ended?: true
  readonly createdAt: string
}

/** A node of the cluster. */
export interface ClusterNode {
  readonly id: number
  readonly role: 'leader' | 'follower' | 'learner'
  /** Set if it was started with `--learner`. Clients use it only if it is configured, or no other node works. */
  readonly learner?: boolean
  readonly clientUrl: string
  /** Only visible to operators. */
  readonly peerAddr?: string
  readonly state: 'up' | 'suspect' | 'down' | 'draining'
  /** Time since the node was last heard from; absent while it responds. */
  readonly silentMs?: number
  readonly applied: number
  /** Messages by which it lags behind the leader; absent if it was not heard from lately. */
  readonly lag?: number
  /** CPU usage, 0 to 1 over all cores. */
  readonly cpu?: number
  /** CPU cores; 0 if unknown. */
  readonly cores: number
  readonly connections: number
  readonly version: string
  /** Offset of its clock from the leader's timestamps on log entries; negative if behind, absent if unknown. */
  readonly clockOffsetMs?: number
}

/** The cluster as one of its nodes sees it. */
export interface Cluster {
  readonly cluster: string
  readonly leader: number | null
  readonly term: number
  readonly nodes: readonly ClusterNode[]
}

import {isSameEpoch, type Cursor} from './cursor.js'

/** A stored message. */
export interface Message<T = unknown, Topic extends string = string> {
  /** The message's position in the cluster's global order. Reading can resume after this cursor, on any node. */
  readonly id: Cursor
  readonly topic: Topic
  /** The message's sequence number within the topic, starting at 1. */
  readonly seq: number
  readonly value: T
  /**
   * Headers set by the publisher. On inboxes (the per-user topics of `--inboxes`) and on topics that match `--sender`,
   * the broker sets the header `repl.sender` to the publisher's user id.
   */
  readonly headers: Readonly<Record<string, string>>
  /** When the message was created, according to the leader's clock. The format is RFC 3339 with milliseconds. */
  readonly createdAt: string
  /** The type that the publisher gave the message. */
  readonly type?: string
  /** Whether this is the final message, which closes its topic. */
  readonly end?: true
}

/** Confirms that a message is on the disks of a majority of nodes. */
export interface Acknowledgement {
  readonly id: Cursor
  readonly seq: number
  /** Whether the message was a duplicate: an earlier attempt with the same idempotency key had already stored it. */
  readonly repeated: boolean
}

/** Reports that a subscription missed messages. */
export interface Gap {
  /** The cursor from which the subscription tried to resume. */
  readonly requested: Cursor
  /** The cursor of the first message that is still available. */
  readonly firstAvailable: Cursor
  /**
   * `retention`: the messages expired. `overrun`: the subscriber read too slowly, and the messages expired before it
   * reached them. `epoch`: the cursor is from another cluster, or from before a disaster recovery. `recreated`: the
   * topic was deleted and created again.
   */
  readonly reason: 'retention' | 'overrun' | 'epoch' | 'recreated'
  /** The topics affected, at most 100. The list is empty if any topic may be affected. */
  readonly topics: readonly string[]
}

/** Whether the cluster has gone back within its epoch, as with a restored volume. */
export function isRollback({reason, requested, firstAvailable}: Gap): boolean {
  return reason === 'epoch' && isSameEpoch(requested, firstAvailable)
}

/** How much a topic keeps. The limit that is reached first applies. */
export interface Retention {
  /** The maximum number of retained messages. With 0, nothing is retained, and subscribers get only live messages. */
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
  /** The number of streams that subscribe to the topic on the node that responded. */
  readonly subscribers: number
  readonly retention: Required<Retention>
  /** Whether the cluster tracks who is subscribed. */
  readonly presence: boolean
  /**
   * The name of the topic in which the broker records who joins and leaves this topic. Absent if there is no such log.
   */
  readonly presenceLog?: string
  /** The topic is deleted after this long without a publish. Absent if the topic never expires. */
  readonly expireAfterSeconds?: number
  /** The topic is ended after this long without a publish. Absent if the topic never ends automatically. */
  readonly endAfterSeconds?: number
  /** The permission required to end the topic. If absent, `publish` is required. */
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
  /**
   * Set if the node was started with `--learner`. A client uses such a node only if the client's `url` option names the
   * node, or if no other node works.
   */
  readonly learner?: boolean
  readonly clientUrl: string
  /** Only visible to operators. */
  readonly peerAddr?: string
  readonly state: 'up' | 'suspect' | 'down' | 'draining'
  /** Milliseconds since the node was last heard from. Absent while the node responds. */
  readonly silentMs?: number
  readonly applied: number
  /** How many messages the node lags behind the most advanced node. Absent if the node hasn't responded recently. */
  readonly lag?: number
  /** CPU usage, from 0 (idle) to 1 (all cores are busy). */
  readonly cpu?: number
  /** CPU cores; 0 if unknown. */
  readonly cores: number
  readonly connections: number
  readonly version: string
  /**
   * How many milliseconds the node's clock is ahead of the time that the leader stamps on messages. Negative if the
   * node's clock is behind, and absent if the offset is unknown.
   */
  readonly clockOffsetMs?: number
}

/** The cluster as one of its nodes sees it. */
export interface Cluster {
  readonly cluster: string
  readonly leader: number | null
  readonly term: number
  readonly nodes: readonly ClusterNode[]
}

import {UnavailableError} from '../basics/error.js'

/** Consecutive publishes of one sender to one topic. The sender keeps them in order itself. */
export interface Turn {
  /** Resolves when the earlier publishes to the topic have their results. It is unset once they have. */
  earlier: Promise<void> | undefined
  /** Records that one of the turn's publishes has its result. */
  leave(): void
}

/** Adds a publish to the end of a topic's order. `sender` identifies a queue, or a single call of `publishAll`. */
export type TakeTurn = (topic: string, sender: object) => Turn

interface OpenTurn extends Turn {
  readonly sender: object
  /** Is called when this turn and all earlier ones are over. The next turn sets it. */
  onOver?: () => void
  publishes: number
}

/** Keeps the publishes to each topic in the order of their calls, although a client has several senders. */
export function createTurns(): TakeTurn {
  const lastTurns = new Map<string, OpenTurn>()

  const open = (topic: string, sender: object): OpenTurn => {
    const endIfOver = (): void => {
      if (turn.publishes > 0 || turn.earlier) return
      if (lastTurns.get(topic) === turn) lastTurns.delete(topic)
      turn.onOver?.()
    }

    const last = lastTurns.get(topic)
    const turn: OpenTurn = {
      sender,
      publishes: 0,
      earlier:
        last &&
        new Promise<void>((resolve) => (last.onOver = resolve)).then(() => {
          turn.earlier = undefined
          endIfOver()
        }),
      leave() {
        turn.publishes--
        endIfOver()
      },
    }
    lastTurns.set(topic, turn)
    return turn
  }

  return (topic, sender) => {
    const last = lastTurns.get(topic)
    const turn = last?.sender === sender ? last : open(topic, sender)
    turn.publishes++
    return turn
  }
}

export function turnTimeout(): UnavailableError {
  return new UnavailableError('timeout', 'an earlier publish to the topic has no result yet')
}

import {parseJson} from '../basics/json.js'

/** The properties of a framework's request that show how it continues its chat. They are not validated. */
export interface ChatRequest {
  readonly threadId?: unknown
  readonly messages?: unknown
  /** The AI SDK's last message, from a page that sends no others. */
  readonly message?: unknown
  /** The answers to approvals of AG-UI and TanStack AI. */
  readonly resume?: unknown
  /** LangGraph's answer to an approval. */
  readonly command?: {readonly resume?: unknown} | null
}

type Members = Readonly<Record<string, unknown>>

export function parseRequest(body: string): ChatRequest {
  return Object(parseJson(body)) as ChatRequest
}

/**
 * Returns what identifies the approvals that a request answers, whatever the answers are.
 *
 * @param lastRunId The run that has asked for them, if this tab knows it.
 */
export function approvalsIn(request: ChatRequest, lastRunId: string | undefined): unknown[] {
  // LangGraph's answer doesn't name its question.
  if (request.command?.resume !== undefined) return lastRunId ? [lastRunId] : []

  const messages = listOf(request.messages ?? [request.message])
  // AG-UI's servers derive these ids from those of the tool calls, which some models repeat in each turn.
  const interruptIds = listOf(request.resume).map(({interruptId}) => interruptId)
  if (interruptIds.length > 0) return [request.threadId, messages.length, ...interruptIds.sort()]

  const parts = listOf(messages.at(-1)?.['parts']).filter(({state}) => state === 'approval-responded')
  return parts.map(({toolCallId, approval}) => [toolCallId, Object(approval).id])
}

/** Returns the fingerprint of the message that a request's run continues. */
export function lastMessageOf({messages}: ChatRequest): string | undefined {
  const last = listOf(messages).at(-1)
  return last && fingerprintOf(last)
}

/** Whether a request has a question right after this message, and so lacks what a run has added to it. */
export function asksRightAfter({messages}: ChatRequest, fingerprint: string): boolean {
  const history = listOf(messages)
  return history.some((message, n) => history[n + 1]?.['role'] === 'user' && fingerprintOf(message) === fingerprint)
}

/** The AI SDK continues a message by adding parts to it. */
function fingerprintOf({id, parts}: Members): string | undefined {
  return typeof id === 'string' ? `${id} ${listOf(parts).length}` : undefined
}

function listOf(value: unknown): Members[] {
  return Array.isArray(value) ? value.map((item) => Object(item)) : []
}

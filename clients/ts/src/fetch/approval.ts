import {approvalsIn, type ChatRequest} from './chat-request.js'
import {unlessBlocked} from './saved-run.js'

const SENT_KEY = 'repl.approvals'

/** How many ids of approved runs a browser remembers. */
const SENT_MAX = 1_000

/** The parameters of the hash function FNV-1a with 128 bits. */
const FNV_OFFSET = 0x6c62272e07bb014262b821756295c58dn
const FNV_PRIME = 0x1000000000000000000013bn

/**
 * Returns the id of the run that a request starts, if the request answers an approval. All tabs compute the same id,
 * whatever their answer, so the first answer starts the run and the others read it.
 */
export function approvalRunId(user: string, request: ChatRequest, lastRunId: string | undefined): string | undefined {
  const approvals = approvalsIn(request, lastRunId)
  return approvals.length > 0 ? hash(JSON.stringify([user, approvals])) : undefined
}

/** Whether a tab of this browser has started this run. The broker forgets that some time after the run has expired. */
export function wasSent(runId: string): boolean {
  return sentIds().includes(runId)
}

export function markSent(runId: string): void {
  const ids = [...new Set([...sentIds(), runId])].slice(-SENT_MAX)
  unlessBlocked(() => globalThis.window?.localStorage.setItem(SENT_KEY, ids.join()))
}

function sentIds(): string[] {
  return unlessBlocked(() => globalThis.window?.localStorage.getItem(SENT_KEY))?.split(',') ?? []
}

/** The hash needn't be secure, since each user has runs of their own. Pages without TLS lack `crypto.subtle`. */
function hash(text: string): string {
  let state = FNV_OFFSET
  for (const byte of new TextEncoder().encode(text)) state = BigInt.asUintN(128, (state ^ BigInt(byte)) * FNV_PRIME)
  return state.toString(16).padStart(32, '0')
}

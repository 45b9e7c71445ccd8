import {z} from 'zod'

export const inputSchema = z.object({chat: z.string()})

/** Runs a tool of the server. The test counts and delays its calls. */
export async function callTool(name, input, signal) {
  const reply = await fetch(`${process.env.TOOLS_URL}/${name}`, {method: 'POST', body: JSON.stringify(input), signal})
  return reply.text()
}

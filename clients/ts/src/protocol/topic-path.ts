/** The path of a topic in the HTTP API. */
export function topicPath(topic: string): string {
  return `/topics/${encodeURIComponent(topic)}`
}

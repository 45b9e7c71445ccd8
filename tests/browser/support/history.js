/** The position of a message in the cluster's order. Cursors are opaque to clients; only these tests look into them. */
export function globalPosition({id}) {
  return Number(id.split('-').at(-1))
}

export function inOrder(messages) {
  return messages.toSorted((one, other) => globalPosition(one) - globalPosition(other))
}

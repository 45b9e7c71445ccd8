export const byId = (id) => document.getElementById(id)

/** Creates an element. */
export function element(name, properties = {}, ...children) {
  const {attributes = {}, ...rest} = properties
  const created = Object.assign(document.createElement(name), rest)
  for (const [key, value] of Object.entries(attributes)) created.setAttribute(key, value)
  created.append(...children)
  return created
}

/** Updates a list. Unchanged elements are kept, which preserves focus and clicks in progress. */
export function updateList(list, elements) {
  for (const [n, element] of elements.entries()) {
    const shown = list.children[n]
    if (!shown) list.append(element)
    else if (!shown.isEqualNode(element)) shown.replaceWith(element)
  }
  while (list.children.length > elements.length) list.lastElementChild.remove()
}

/** Sends a request to the chat's own server. */
export async function callApi(method, path, body) {
  const content = body && {headers: {'Content-Type': 'application/json'}, body: JSON.stringify(body)}
  const response = await fetch(path, {method, ...content})
  const result = await response.json()
  if (!response.ok) throw Object.assign(new Error(result.error), {status: response.status})
  return result
}

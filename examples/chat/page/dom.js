export const byId = (id) => document.getElementById(id)

/** Creates an element. */
export function element(name, properties = {}, ...children) {
  const {attributes = {}, ...rest} = properties
  const created = Object.assign(document.createElement(name), rest)
  for (const [key, value] of Object.entries(attributes)) created.setAttribute(key, value)
  created.append(...children)
  return created
}

/** Updates a list. Unchanged elements are kept, which preserves focus, clicks in progress and the scroll position. */
export function updateList(list, elements) {
  const wanted = new Map(elements.map((element) => [element.outerHTML, element]))
  for (const shown of [...list.children]) {
    if (wanted.has(shown.outerHTML)) wanted.set(shown.outerHTML, shown)
    else shown.remove()
  }
  let next = list.firstElementChild
  for (const element of wanted.values()) {
    if (element === next) next = next.nextElementSibling
    else list.insertBefore(element, next)
  }
}

/** Tells the user what went wrong. An empty text hides the notice. */
export function showNotice(text) {
  byId('notice').textContent = text
}

/** Sends a request to the chat's own server. */
export async function callApi(method, path, body) {
  const content = body && {headers: {'Content-Type': 'application/json'}, body: JSON.stringify(body)}
  const response = await fetch(path, {method, ...content})
  const result = await response.json()
  if (!response.ok) throw Object.assign(new Error(result.error), {status: response.status})
  return result
}

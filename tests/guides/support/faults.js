// Failures between a page and its application, as handlers for Playwright's routes.

export const networkError = (route) => route.abort()

export const badGateway = (route) => route.fulfill({status: 502, body: 'Bad Gateway'})

/** Waits for the whole response, and passes on its first half as if that were all. */
export async function truncation(route) {
  const response = await route.fetch()
  const body = await response.body()
  await route.fulfill({contentType: 'text/event-stream', body: body.subarray(0, body.length / 2)})
}

/** Applies one fault to each of the page's next requests for these URLs. Later requests pass. */
export async function injectFaults(page, urls, ...faults) {
  await page.route(urls, (route) => faults.shift()(route), {times: faults.length})
}

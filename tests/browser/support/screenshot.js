const IMAGES = new URL('../../../docs/images/', import.meta.url)

/** Saves a screenshot for the docs if SCREENSHOTS=1 is set. */
export async function saveScreenshot(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({path: new URL(`${name}.png`, IMAGES).pathname})
}

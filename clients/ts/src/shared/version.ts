/**
 * The package's version. Only tabs and hubs of the same version work together, so their messages can change with any
 * release. A test compares it with package.json, which a page without a bundler can't import.
 */
export const VERSION = '0.11.0'

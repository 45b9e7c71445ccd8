// The guide's page and `token` functions must match the types of the providers' real libraries.
import assert from 'node:assert/strict'
import {join} from 'node:path'
import test from 'node:test'

import ts from 'typescript'

import {PAGE, PROVIDERS} from './guide.js'
import {createProject} from './support/project.js'

const OPTIONS = {
  strict: true,
  noEmit: true,
  skipLibCheck: true,
  types: [],
  target: ts.ScriptTarget.ES2022,
  module: ts.ModuleKind.ESNext,
  moduleResolution: ts.ModuleResolutionKind.Bundler,
}

for (const [provider, {token}] of Object.entries(PROVIDERS)) {
  test(`the page type-checks with the token function for ${provider}`, (t) => {
    const folder = createProject(t, {'page.ts': PAGE, 'token.ts': token})
    const errors = ts.getPreEmitDiagnostics(ts.createProgram([join(folder, 'page.ts')], OPTIONS))
    assert.equal(ts.formatDiagnostics(errors, ts.createCompilerHost(OPTIONS)), '')
  })
}

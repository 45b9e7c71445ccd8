// `tsc --checkJs --strict` for the given files. Unlike the command, it reports nothing in the files that they import,
// which may be exempt.
import {fileURLToPath} from 'node:url'

import ts from 'typescript'

const files = process.argv.slice(2)
const program = ts.createProgram(files, {
  allowJs: true,
  checkJs: true,
  strict: true,
  target: ts.ScriptTarget.ES2023,
  module: ts.ModuleKind.Preserve,
  moduleDetection: ts.ModuleDetectionKind.Force,
  jsx: ts.JsxEmit.Preserve,
  typeRoots: [fileURLToPath(new URL('node_modules/@types', import.meta.url))],
  types: ['node'],
  noEmit: true,
})
const errors = files.flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file)))
process.stdout.write(ts.formatDiagnostics(ts.sortAndDeduplicateDiagnostics(errors), ts.createCompilerHost({})))
process.exitCode = errors.length === 0 ? 0 : 1

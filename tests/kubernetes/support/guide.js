// The code blocks of docs/kubernetes.md.
import {Document} from '../../browser/support/document.js'

export const GUIDE = Document.of('docs/kubernetes.md')

export const STEPS = {
  ...GUIDE.codeBlocks('Install', 'sh', 'prepare', 'installChart', 'tryIt'),
  ...GUIDE.codeBlocks('Reach it from outside', 'sh', 'forwardPort', 'addIngress'),
  ...GUIDE.codeBlocks('Add and remove voters', 'sh', 'addVoters', 'removeVoters', 'deleteClaims', 'replaceVolume'),
  ...GUIDE.codeBlocks('Pause', 'sh', 'pause'),
  ...GUIDE.codeBlocks('Back up', 'sh', 'backUp', 'scheduleBackups', 'runBackupJob'),
  ...GUIDE.codeBlocks('The maintenance pod', 'sh', 'defineMaintenance'),
  ...GUIDE.codeBlocks('Restore', 'sh', 'restore'),
  ...GUIDE.codeBlocks('Recover without a majority', 'sh', 'previewRecovery', 'recover'),
  ...GUIDE.codeBlocks('Rotate secrets', 'sh', 'rotateTokenSecret', 'rotateClusterSecret'),
  ...GUIDE.codeBlocks('Without Helm', 'sh', 'copyManifest', 'applyManifest', 'copyReplicas'),
}

"""Pipes a directory of the control node to `hfs_config apply`.

This is an action plugin because Ansible writes the arguments of a module to temporary files and to logs.
"""
import io
import json
import os
import shlex
import tarfile

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase

SWITCHES = ('delete', 'no_preserve_root', 'perms', 'widen', 'no_executability', 'wait', 'rollback_on_failure')
VALUES = ('message', 'timeout')
ARGUMENTS = {
    'src': {'type': 'path', 'required': True},
    'dest': {'type': 'str', 'required': True},
    'exclude': {'type': 'list', 'elements': 'str', 'default': []},
    'max_delete': {'type': 'int'},
    **{name: {'type': 'bool'} for name in SWITCHES},
    **{name: {'type': 'str'} for name in VALUES},
}


def pack_directory(directory):
    """Returns a tar archive without .git. The checksum of gzip reveals an interrupted transfer."""
    if not os.path.isdir(directory):
        raise AnsibleActionFail(f'{directory} is not a directory')
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode='w:gz') as archive:
        archive.add(
            os.path.realpath(directory), '.', filter=lambda entry: None if entry.name.endswith('/.git') else entry
        )
    return output.getvalue()


class ActionModule(ActionBase):
    def run(self, tmp=None, task_vars=None):
        result = super().run(tmp, task_vars)
        _, args = self.validate_argument_spec(ARGUMENTS)
        if not args['src'] or not args['dest']:
            raise AnsibleActionFail('src and dest must not be empty')
        archive = pack_directory(self._find_needle('files', args['src']))
        options = [f'--{name.replace("_", "-")}' for name in SWITCHES if args[name]]
        options += [f'--{name}={args[name]}' for name in VALUES if args[name]]
        options += [f'--exclude={pattern}' for pattern in args['exclude'] or []]
        if args['wait'] is False and not args['rollback_on_failure']:
            options.append('--no-wait')
        elif args['rollback_on_failure'] is False:
            options.append('--no-rollback')
        if args['max_delete'] is not None:
            options.append(f'--max-delete={args["max_delete"]}')

        def run_apply(*more):
            command = shlex.join(['hfs_config', 'apply', *options, *more, '--', '-', args['dest']])
            return self._low_level_execute_command(command, in_data=archive)

        if self._task.diff:
            preview = run_apply('--dry-run', '--diff')
            if preview['rc'] != 0:
                return {**result, 'failed': True, 'rc': preview['rc'], 'msg': preview['stderr']}
            text, _, digest = preview['stdout'].rpartition('Digest for --if-match: ')
            result['diff'] = {'prepared': text}
            options.append(f'--if-match={digest.strip()}')

        outcome = run_apply('--json', '--dry-run' if self._task.check_mode else '--yes')
        # A failed hook gives both a report and an exit code.
        if outcome['rc'] == 0 or outcome['stdout'].strip():
            result.update(json.loads(outcome['stdout']))
        rollback = result.get('rollback')
        changed = bool(result.get('changes')) and (not rollback or bool(rollback.get('left')))
        return {**result, 'changed': changed, 'failed': outcome['rc'] != 0, 'rc': outcome['rc'], 'msg': outcome['stderr']}

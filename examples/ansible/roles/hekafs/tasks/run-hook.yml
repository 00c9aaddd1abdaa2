# One host asks all others. With `serial`, run_once alone would repeat the task in each batch.
- name: Run a hook again
  ansible.builtin.command:
    argv: >-
      {{ ['hfs_config', 'run-hook', hekafs_hook, hekafs_hook_node | default('--all')]
         + (['--force'] if hekafs_hook_force | default(false) | bool else [])
         + (['--timeout', hekafs_hook_timeout | string] if hekafs_hook_timeout is defined else []) }}
  changed_when: true
  run_once: true
  when: ansible_play_hosts[0] in ansible_play_batch

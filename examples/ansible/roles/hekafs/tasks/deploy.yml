# All nodes share the directory. With `serial`, run_once alone would repeat the task in each batch.
- name: Deploy a directory as one change
  hekafs_apply:
    src: '{{ hekafs_deploy_src }}'
    dest: '{{ hekafs_deploy_dest }}'
    delete: '{{ hekafs_deploy_delete | default(omit) }}'
    max_delete: '{{ hekafs_deploy_max_delete | default(omit) }}'
    no_preserve_root: '{{ hekafs_deploy_no_preserve_root | default(omit) }}'
    exclude: '{{ hekafs_deploy_exclude | default(omit) }}'
    perms: '{{ hekafs_deploy_perms | default(omit) }}'
    widen: '{{ hekafs_deploy_widen | default(omit) }}'
    no_executability: '{{ hekafs_deploy_no_executability | default(omit) }}'
    wait: '{{ hekafs_deploy_wait | default(omit) }}'
    timeout: '{{ hekafs_deploy_timeout | default(omit) }}'
    rollback_on_failure: '{{ hekafs_deploy_rollback_on_failure | default(omit) }}'
    message: '{{ hekafs_deploy_message | default(omit) }}'
  run_once: true
  when: ansible_play_hosts[0] in ansible_play_batch
  register: hekafs_deployment

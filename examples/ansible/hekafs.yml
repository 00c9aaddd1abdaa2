# New hosts are not in use yet, so they are all installed in parallel.
- name: New hosts
  hosts: hekafs
  any_errors_fatal: true
  tasks:
    - name: Check whether the package is installed
      ansible.builtin.stat:
        path: /usr/bin/hfs_config
      register: hekafs_command

    # Such a host cannot run beside upgraded ones.
    - name: Refuse to upgrade from version 0.5 or earlier
      ansible.builtin.command: hfs_config --version
      register: hekafs_version
      when: hekafs_command.stat.exists
      changed_when: false
      failed_when: hekafs_version.stdout is search('^0[.][1-5][.]')

    - name: Install the package
      ansible.builtin.include_role:
        name: hekafs
        tasks_from: package
      when: not hekafs_command.stat.exists

# Before any host is added or upgraded: the cluster is not healthy until a lost server is removed.
- name: Removed hosts
  hosts: hekafs_servers[0]
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Remove them from the cluster
      ansible.builtin.include_role:
        name: hekafs
        tasks_from: remove
      when: groups.hekafs_removed | default([]) | length > 0

# One host at a time: an upgrade restarts its brick, and the next host waits until this one is healthy.
# The run stops at the first failure, so that a faulty package affects only one server.
- name: Config servers
  hosts: hekafs_servers
  serial: 1
  any_errors_fatal: true
  roles: [hekafs]

# These run last, so that a server is retired only after its replacement has been added.
- name: Other nodes
  hosts: hekafs:!hekafs_servers
  serial: 1
  any_errors_fatal: true
  roles: [hekafs]

- name: Followers and deployers
  hosts: hekafs_followers:hekafs_deployers
  gather_facts: false
  tasks:
    - name: Give each its grant
      ansible.builtin.import_role:
        name: hekafs
        tasks_from: grant

- name: Copy the package
  ansible.builtin.copy:
    src: '{{ hekafs_deb }}'
    dest: /var/cache/hekafs.deb
    mode: '0644'

# New machines have no package lists yet.
- name: Check whether the package lists include GlusterFS
  ansible.builtin.command: apt-cache show glusterfs-server
  register: hekafs_lists
  changed_when: false
  failed_when: false

- name: Fetch the package lists
  ansible.builtin.apt:
    update_cache: true
  when: hekafs_lists.rc != 0

- name: Install the package and GlusterFS
  ansible.builtin.apt:
    deb: /var/cache/hekafs.deb

- name: Write the settings
  ansible.builtin.lineinfile:
    path: /etc/hekafs.conf
    regexp: '^{{ item.key }} *='
    # YAML parses off and on as booleans.
    line: "{{ item.key }} = {{ item.value | ternary('on', 'off') if item.value is boolean else item.value }}"
  loop: '{{ hekafs_settings | dict2items }}'
  register: hekafs_conf

- name: Restart hekafsd to apply the settings
  ansible.builtin.systemd:
    name: hekafsd
    state: restarted
  when: hekafs_conf is changed

- name: Start the services
  ansible.builtin.systemd:
    name: '{{ item }}'
    state: started
    enabled: true
  loop: [glusterd, hekafsd]

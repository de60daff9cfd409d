---
- name: Install the cluster key
  ansible.builtin.copy:
    src: "{{ forebay_key_file }}"
    dest: /etc/forebay/cluster.key
    owner: root
    mode: "0600"
    # A later rotation changes the key.
    force: false
  no_log: true

# The hosts wait for each other, so all must start, however few forks there are.
- name: Start forebay-site bootstrap
  ansible.builtin.command:
    argv: "{{ ['forebay-site', 'bootstrap', '--peers', forebay_peers | join(','), '--drives', forebay_drives] + forebay_flags }}"
  async: 86400
  poll: 0
  register: forebay_started
  changed_when: false

- name: Wait for the cluster
  ansible.builtin.async_status:
    jid: "{{ forebay_started.ansible_job_id }}"
  register: forebay_result
  until: forebay_result is finished
  retries: 17280
  delay: 5
  changed_when: "forebay_result is finished and 'changes: 0' not in forebay_result.stdout | default('')"

- name: Show its warnings
  ansible.builtin.debug:
    msg: "{{ forebay_result.stderr_lines }}"
  when: forebay_result.stderr | default('') | length > 0

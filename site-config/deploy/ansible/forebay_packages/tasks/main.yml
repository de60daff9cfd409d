---
- name: Find the packages
  ansible.builtin.assert:
    that: query('fileglob', forebay_packages ~ '/' ~ item ~ forebay_packages_pattern) | length == 1
    fail_msg: "{{ forebay_packages }} must be an absolute path, and have exactly one {{ item }}{{ forebay_packages_pattern }}"
    quiet: true
  loop: "{{ forebay_packages_wanted }}"

- name: Copy them
  ansible.builtin.copy:
    src: "{{ lookup('fileglob', forebay_packages ~ '/' ~ item ~ forebay_packages_pattern) }}"
    dest: /var/cache/forebay-packages/
    mode: "0644"
  loop: "{{ forebay_packages_wanted }}"
  register: forebay_packages_copied

# The apt module takes one file at a time, and these depend on each other's exact version.
- name: Install them
  ansible.builtin.command:
    argv: "{{ ['apt-get' if ansible_facts.pkg_mgr == 'apt' else 'dnf', 'install', '-y'] + forebay_packages_copied.results | map(attribute='dest') | list }}"
  environment: {LC_ALL: C, DEBIAN_FRONTEND: noninteractive}
  register: forebay_packages_result
  changed_when: forebay_packages_result.stdout is search('Setting up|Running transaction')

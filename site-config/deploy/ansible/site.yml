---
# Installs a whole site on the inventory's groups storage, controller, node and login. See install/install.md in the manual.
- name: Install the packages
  hosts: storage:controller:node:login
  any_errors_fatal: true
  roles: [forebay_packages]

- name: Create the cluster
  hosts: storage
  gather_facts: false
  any_errors_fatal: true
  roles: [forebay]

- name: Connect Slurm
  hosts: controller:node:login
  gather_facts: false
  # The next run would find the files unchanged, and restart nothing.
  force_handlers: true
  roles: [forebay_slurm]

---
# Required: forebay_packages, a folder on the control machine with the packages of one release.
forebay_packages_of:
  storage: [forebay, forebay-server]
  controller: [forebay, forebay-slurm]
  node: [forebay, forebay-client, forebay-slurm]
  login: [forebay, forebay-slurm]
forebay_packages_wanted: "{{ group_names | intersect(forebay_packages_of | list) | map('extract', forebay_packages_of) | flatten | unique }}"
forebay_packages_pattern: "{{ '_[0-9]*.deb' if ansible_facts.pkg_mgr == 'apt' else '-[0-9]*.rpm' }}"

# SPDX-License-Identifier: GPL-2.0-or-later
name: Bug report
description: mailha did something wrong, or reported something that is not true
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        Do not report a vulnerability here: see SECURITY.md.
        The output below has host names, addresses and possibly mail addresses. Replace what must not be public.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: The command or the event, the complete message, and what you expected.
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions
      description: The output of `mailha --version` and `pacemakerd --version`, the distribution, and the mail server.
    validations:
      required: true
  - type: textarea
    id: status
    attributes:
      label: Output of `mailha status --json`
      description: Run it as root on the active node. Leave it out if there is no cluster yet.
      render: json
  - type: textarea
    id: why
    attributes:
      label: Output of `mailha why`
      description: Run it as root. Add `--since` if it was not the last incident.
      render: text
  - type: textarea
    id: more
    attributes:
      label: Other output
      description: For a problem with setup, the end of `mailha setup --debug`. For `mailha prove`, the configuration without its passwords.
      render: text

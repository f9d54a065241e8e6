# Values that are easily changed on the way. Docker and Compose judge the conversion of this file.
x-first: &first { A: first, B: first }
x-second: &second { A: second, C: second }

services:
  values:
    image: busybox
    environment:
      B: own
      <<: [*first, *second]
      API: "2024-02-01"
      DATE: 2024-02-01
      MOMENT: 2024-2-1T10:00:00.50+05:45
      NO_DATE: 2023-02-29
      RELEASE: "2024_01"
      NUMBER: 2024_01
      MODE: "0755"
      OCTAL: 0755
      VERSION: 1.10
      HASH: "1e3"
      ANSWER: yes
      TIME: 22:22
      NOTHING: "null"
      TAGGED: !!str 12
      BINARY: !!binary aGk=
      EMPTY: ""
      PRICE: $$5
      BARE: $UNSET-default
      SEPARATOR: "a\u2028b\tc"
      SCRIPT: |
        if true; then

          echo '#' "a: b"
        fi
    command: [cat, '-'] # a comment
  words:
    image: busybox
    entrypoint: sh -c 'a; b' "c\"d" e\ f "" # a comment of YAML
    command: "run a;b && c > d (e) #a comment of Swarm\n f"
  variables:
    image: busybox
    command: run ${OPTIONS:--a -b} "${TITLE:-c d}" e;f ''
  defaults:
    image: busybox
    environment:
      DOLLAR: ${UNSET:-ab$cd}
      DOLLARS: ${UNSET:-ab$$cd}
      NESTED: ${UNSET:-${OTHER:-c}} and ${UNSET:-d}
      BRACE: ${UNSET:-a{b} ${UNSET:-c}
      JSON: '${UNSET:-{"a":{"b":1}}}'
    entrypoint: run "${UNSET:-a\"b;c}" '${UNSET:-\d+}'
    command: run${UNSET:- a;b 'c > d' } ${UNSET:-e&f}

#!/bin/bash
# Completes keys and collections from the ring, and leaves all else to _kvnode.
_kvnode_with_keys() {
    local limit=200 words=() target=() scope=() arguments=() found=() i word flag='' current
    # COMP_WORDS is split at ':' and '=', which keys and addresses contain. The dot keeps an empty last word.
    # shellcheck disable=SC2162 # backslashes quote here, as they do on the command line
    read -a words <<<"${COMP_LINE:0:COMP_POINT}."
    current=${words[${#words[@]} - 1]%.}
    for ((i = 1; i < ${#words[@]} - 1; i++)); do
        word=${flag:+$flag=}${words[i]/#\~\//$HOME/} flag=''
        case $word in
            --collection=*) scope=("$word") ;;
            --endpoint=* | --token*=* | --secret*=* | --*-file=* | --local*) target+=("$word") ;;
            -*) [[ " @FLAGS_WITH_VALUE@ " == *" $word "* ]] && flag=$word ;;
            *) arguments+=("$word") ;;
        esac
    done
    if [[ $flag == --collection ]]; then
        scope=()
    elif [[ -z $flag && $current != -* && ${arguments[*]} =~ ^(get|put|del|cas|incr|patch|ls|find|watch|history|locate)$ ]]; then
        scope+=(--limit "$limit" -- "$current")
    else
        _kvnode "$@"
        return
    fi

    while IFS= read -r word; do
        [[ $word == "$current"* ]] && found+=("$word")
    done < <("$1" ls -o plain --timeout 1s "${target[@]}" "${scope[@]}" 2>/dev/null)
    # The keys beyond the limit need not share the common prefix of these, so the shell must not insert it.
    ((${#found[@]} < limit)) || found+=("$current")
    # An inserted common prefix can end in the middle of an escape, and that backslash would cancel the next one.
    local typed=$2 backslashes=${2##*[!\\]}
    ((${#backslashes} % 2 == 0)) || typed=${typed%\\}
    COMPREPLY=()
    for word in "${found[@]}"; do
        word=${word:${#current}}
        [[ -z $word ]] || printf -v word %q "$word"
        COMPREPLY+=("$typed$word")
    done
    compopt +o default +o bashdefault 2>/dev/null
    return 0
}

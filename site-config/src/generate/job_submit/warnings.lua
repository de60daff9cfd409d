-- Warnings ---------------------------------------------------------------------------------------------------------

local SPELLING_REMEDY = "start the line with exactly '#FOREBAY ', or with '##' to disable it"
-- Filler is white space, or part of a character that is not ASCII.
local NOT_FILLER = "[^ \t\r\v\f\128-\255]"

-- Returns the first lookalike in `text` that passes `test`, and its byte offset.
local function first_lookalike(text, test)
   local best, best_at
   if not text:find("[\128-\255]") then return nil end
   for _, lookalike in ipairs(LOOKALIKES) do
      local at = (not test or test(lookalike)) and text:find(lookalike.bytes, 1, true)
      if at and (not best or at < best_at) then best, best_at = lookalike, at end
   end
   return best, best_at
end

-- Names the first lookalike on the line of an error. It is the likely cause, and the user cannot see it.
local function explain(refusal, script, option)
   if type(refusal) ~= "table" or refusal.code == "E-DIR-LIMIT" then return end
   local line = option
   if refusal.line > 0 then
      local at = 1
      for _ = 2, refusal.line do at = script:find("\n", at, true) + 1 end
      line = script:match("^[^\n]*", at)
   end
   line = line:sub(1, (line:find(" #", 1, true) or #line + 1) - 1)
   local lookalike, at = first_lookalike(line)
   if lookalike then
      refusal.text = string.format("%s (column %d has %s)", refusal.text, place(line, 0, at).column, lookalike.name)
   end
end

-- Splits `text` before the first byte that matches `stop`.
local function split_at(text, stop)
   local at = text:find(stop) or #text + 1
   return text:sub(1, at - 1), text:sub(at)
end

local function has(text, part)
   return text:find(part, 1, true) ~= nil
end

local function describe(filler)
   local at = filler:find("[\128-\255]")
   if not at then return "white space" end
   local lookalike, found_at = first_lookalike(filler)
   return found_at == at and lookalike.name or "a character that is not ASCII"
end

-- Splits the start of a line as if it were a directive.
local function line_start(line)
   local start, rest = {}, nil
   start.indent, rest = split_at(line, NOT_FILLER)
   start.has_hash = starts_with(rest, "#")
   start.gap, rest = split_at(start.has_hash and rest:sub(2) or rest, NOT_FILLER)
   start.word, start.rest = split_at(rest, "[^A-Za-z]")
   start.adjacent = start.has_hash and start.gap == ""
   return start
end

local function is_sbatch_option(start)
   return start.adjacent and start.word == "SBATCH" and (has(start.rest, "--forebay=") or has(start.rest, "--forebay "))
end

-- Whether the edit distance of two ASCII words is at most 1. This is far cheaper than computing it.
local function within_one_edit(a, b)
   local at = 1
   while at <= #a and a:byte(at) == b:byte(at) do at = at + 1 end
   local swapped = a:sub(at, at + 1):reverse() .. a:sub(at + 2)
   a, b = a:sub(at), b:sub(at)
   return a:sub(2) == b:sub(2) or a:sub(2) == b or a == b:sub(2) or swapped == b
end

-- Whether a statement follows FOREBAY, in any letter case and with at most one typing error.
local function is_directive(start)
   if not within_one_edit(start.word:lower(), "forebay") then return false end
   local separator, rest = split_at(start.rest, "[^: \t\r\v\f\128-\255]")
   local verb, tail = split_at(rest, "[^A-Za-z]")
   if separator == "" or verb == "" then return false end
   local is_statement = by_name(VERBS, verb:lower()) ~= nil
   if has(tail, "=") or has(tail, "://") then
      is_statement = is_statement or (start.adjacent and start.word == MAGIC:sub(2))
   else
      is_statement = is_statement and (tail:match(NOT_FILLER) or "#") == "#"
   end
   return is_statement
end

local function after_command(command)
   local filler, rest = split_at(command.text, NOT_FILLER)
   if rest ~= "" and not starts_with(rest, "#") then
      return "it follows the first command, on line " .. command.line, "move it above line " .. command.line
   end
   return "line " .. command.line .. " starts with " .. describe(filler) .. ", and so counts as the first command",
      "remove that character"
end

-- Returns the cause and the remedy if `line` looks like a directive and is not read as one.
local function why_ignored(line, first_command)
   if has(line, "\r#FOREBAY") then return "it follows a carriage return", "save the script with Unix line endings" end
   -- Most lines end here, at the length of their first word.
   local length = #line:match("^[^A-Za-z]*([A-Za-z]*)")
   if length < 6 or length > 8 then return nil end
   local start = line_start(line)
   local exact = start.indent == "" and start.adjacent
   local is_read = exact and not first_command and (start.word == "SBATCH" or starts_with(line, MAGIC))
   if is_read or not (is_sbatch_option(start) or is_directive(start)) then return nil end
   local remedy = start.word == "SBATCH" and "start the line with exactly '#SBATCH '" or SPELLING_REMEDY
   if not start.has_hash then return "the line does not start with '#'", remedy end
   if first_command then return after_command(first_command) end
   if start.indent ~= "" then return "the line starts with " .. describe(start.indent), remedy end
   if start.gap ~= "" then return "'#' is followed by " .. describe(start.gap), remedy end
   return "it is spelled '#" .. start.word .. "'", remedy
end

local function add_ignored_lines(found, script)
   -- `embedded`: these are the leading comments of a second script, such as a here-document that is piped to sbatch.
   local at, number, first_command, embedded = 1, 0, nil, false
   while at and number < MAX_CHECKED_LINES and #found < MAX_WARNINGS do
      local stop = script:find("\n", at, true)
      local line = script:sub(at, math.min((stop or #script + 1) - 1, at + MAX_CHECKED_LINE_BYTES - 1))
      local is_command = (line:match("[^ \t\r\v\f]") or "#") ~= "#"
      number = number + 1
      embedded = not is_command and (embedded or (first_command ~= nil and starts_with(line, "#!")))
      local cause, remedy = why_ignored(line, first_command)
      if cause and not embedded then
         found[#found + 1] = { code = "W-DIR-IGNORED", line = number, column = 1, remedy = remedy,
            text = "this directive is ignored because " .. cause }
      end
      if is_command and not first_command then first_command = { line = number, text = line } end
      at = stop and stop + 1
   end
end

local function odd_character(verb, word)
   local key = word.key and by_name(verb.keys, word.key)
   -- Typographic quotes around patterns are removed, and quoting a value shows that its visible characters are meant.
   local is_patterns = key and key.kind == "patterns"
   local lookalike = first_lookalike(word.value, function(one)
      return one.kind == "invisible" or not (word.quoted or (one.kind == "quote" and is_patterns))
   end)
   return lookalike and {
      code = "W-DIR-CHARACTER", line = word.value_at.line, column = word.value_at.column,
      text = "this value contains " .. lookalike.name,
      remedy = lookalike.kind == "invisible" and "type the value again"
         or "type it again in ASCII, or put the value in plain double quotes to keep it",
   }
end

-- A '#' directly after a destination is part of it, although it looks like the start of a comment.
local function hash_in_destination(words)
   local arguments = {}
   for _, word in ipairs(words) do
      if not word.key then arguments[#arguments + 1] = word end
   end
   local word = words[1].value == "out" and arguments[3]
   return word and not word.quoted and has(word.value, "#") and {
      code = "W-DIR-CHARACTER", line = word.value_at.line, column = word.value_at.column,
      text = "this destination contains '#'",
      remedy = "put a space before a comment, or put the value in double quotes to keep it",
   } or nil
end

-- Returns the near misses of a job whose `statements` are valid: ignored lines, then suspicious characters in values.
local function warnings(script, statements)
   local found = {}
   add_ignored_lines(found, script)
   for _, words in ipairs(statements) do
      for _, word in ipairs(words) do
         if #found < MAX_WARNINGS then found[#found + 1] = odd_character(by_name(VERBS, words[1].value), word) end
      end
      if #found < MAX_WARNINGS then found[#found + 1] = hash_in_destination(words) end
   end
   return found
end

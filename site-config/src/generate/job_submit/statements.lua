-- Statements -------------------------------------------------------------------------------------------------------

local function by_name(list, name)
   for _, one in ipairs(list) do
      if one.name == name then return one end
   end
end

local function supported_names(list)
   local names = {}
   for _, one in ipairs(list) do
      if one.kind ~= "unsupported" then names[#names + 1] = one.name end
   end
   return names
end

local function check_verb(first)
   local word = first.key or first.value
   local verb = not first.key and by_name(VERBS, word)
   if not verb then
      local names = supported_names(VERBS)
      local near = nearest(word, names)
      refuse(first.at, "E-DIR-VERB", "unknown verb '" .. word .. "'" .. (near and ", nearest is '" .. near .. "'" or ""),
         "start with one of " .. table.concat(names, ", "))
   elseif verb.kind == "unsupported" then
      refuse(first.at, "E-DIR-UNSUPPORTED", "'" .. word .. "' " .. LATER, "stage the data with 'in' instead")
   end
   return verb
end

local function check_key(at, verb, name, said)
   local key = by_name(verb.keys, name)
   local names = supported_names(verb.keys)
   local remedy = "'" .. verb.name .. "' takes " .. table.concat(names, ", ")
   if not key then
      local near = nearest(name, names)
      refuse(at, "E-DIR-KEY", "unknown key '" .. name .. "=' of '" .. verb.name .. "'" ..
         (near and ", nearest is '" .. near .. "='" or ""), remedy)
   elseif key.kind == "unsupported" then
      refuse(at, "E-DIR-UNSUPPORTED", "'" .. name .. "=' of '" .. verb.name .. "' " .. LATER, remedy)
   elseif said[name] then
      refuse(at, "E-DIR-DUPLICATE", "'" .. name .. "=' is given twice", "keep one of them")
   end
   return key
end

local function check_argument(at, verb, index, text)
   local argument = verb.arguments[index]
   if not argument then
      local names = supported_names(verb.keys)
      local near = nearest(text, names)
      refuse(at, "E-DIR-ARGUMENT", "unexpected argument '" .. text .. "' for '" .. verb.name .. "'",
         near and "write " .. near .. "=..., without spaces"
         or "write options as key=value, with keys " .. table.concat(names, ", "))
   elseif argument.kind == "uri" then
      check_uri(at, text, verb.name == "in")
   else
      check_scratch_path(at, text)
   end
end

-- Checks one statement's words against the table; returns its arguments and its keys by name.
local function check_statement(words)
   local verb = check_verb(words[1])
   local arguments, said = {}, {}
   for i = 2, #words do
      local word = words[i]
      if word.key then
         local key = check_key(word.at, verb, word.key, said)
         check_value(word.value_at, key, word.value)
         said[word.key] = word
      else
         check_argument(word.at, verb, #arguments + 1, word.value)
         arguments[#arguments + 1] = word
      end
   end
   local missing = verb.arguments[#arguments + 1]
   if missing then
      refuse(words[1].at, "E-DIR-ARGUMENT", "'" .. verb.name .. "' has no " .. missing.name,
         "write it as in '" .. verb.example .. "'")
   end
   return verb, arguments, said
end

local function env_name(name)
   return (name:gsub("[.-]", "_"):upper())
end

local function variables_meet(a, b)
   local function is_variable_of(long, short)
      return starts_with(long, short .. "_") and contains(INPUT_VARIABLES, long:sub(#short + 2))
   end
   return a == b or is_variable_of(a, b) or is_variable_of(b, a)
end

local function refuse_duplicate(at, what, name, other, key)
   local text = name == other and "two " .. what .. " directives are named '" .. name .. "'"
      or what .. " names '" .. name .. "' and '" .. other .. "' give the same environment variable"
   refuse(at, "E-DIR-DUPLICATE", text, "give each its own " .. key)
end

local add = {}

function add.scratch(all, at, _, said)
   local name = said.name and said.name.value or DEFAULT_SCRATCH
   for _, other in ipairs(all.scratch) do
      if env_name(other) == env_name(name) then refuse_duplicate(at, "scratch", name, other, "name=") end
   end
   all.scratch[#all.scratch + 1] = name
end

add["in"] = function(all, at, arguments, said)
   local version = said.version and said.version.value or "latest"
   local is_id = #version >= 6 and #version <= 32 and version:find("^[0-9a-f]+$")
   if not is_id and version ~= "latest" and version ~= "pin" then
      refuse(said.version.value_at, "E-DIR-VALUE", "'" .. version .. "' is not a version",
         "write latest, pin, or at least 6 characters of an id that 'forebay job status' shows")
   end
   local what, keys = "snapshot", {}
   if is_absolute(arguments[1].value) then
      what, keys = "directory", { "include", "exclude", "mode" }
   elseif starts_with(arguments[1].value, "snapshot://") then
      keys = is_id and { "version" } or { "include", "exclude", "ready", "mode" }
   end
   for _, key in ipairs(keys) do
      if said[key] then
         refuse(said[key].at, "E-DIR-KEY", "'" .. key .. "=' does not apply to a " .. what .. ", which is read in place",
            "remove it; a longer path selects a part of the " .. what)
      end
   end
   local name = said.as and said.as.value or arguments[1].value:gsub("/$", ""):match("[^/]*$")
   if not is_name(name) then
      refuse(at, "E-DIR-NAME", "'" .. name .. "', the last component of the source, is not a valid name", "add as=NAME")
   end
   for _, other in ipairs(all.inputs) do
      if variables_meet(env_name(name), env_name(other)) then refuse_duplicate(at, "input", name, other, "as=") end
   end
   all.inputs[#all.inputs + 1] = name
end

function add.out(all, at, arguments, said, words)
   local path, destination = arguments[1].value, arguments[2].value
   if is_absolute(path) and (words[1].value == "checkpoint" or said.every) then
      refuse(at, "E-DIR-VALUE", "'" .. path .. "' is in no scratch directory, so it can be copied only after the job",
         "name a scratch directory, as in work:results/")
   elseif said.evict and said.evict.value == "yes" and not is_absolute(path) then
      refuse(at, "E-DIR-KEY", "'evict=' applies only to an absolute path", "remove it")
   end
   if contains(all.destinations, destination) then
      refuse(at, "E-DIR-DUPLICATE", "two outputs go to '" .. destination .. "'", "give each its own destination")
   end
   if said.every and said.every.value:match("^0+%a$") then
      refuse(said.every.value_at, "E-DIR-VALUE", "interval '" .. said.every.value .. "' is zero", "write at least 1s")
   end
   all.destinations[#all.destinations + 1] = destination
   if not is_absolute(path) then all.paths[#all.paths + 1] = arguments[1] end
end

local function is_count(word, most)
   local number = word.value:match("^%d+$") and tonumber(word.value)
   return number and number >= 1 and number <= most
end

function add.checkpoint(all, at, arguments, said, words)
   add.out(all, at, arguments, said, words)
   if said.keep and not is_count(said.keep, 1000) then
      refuse(said.keep.value_at, "E-DIR-VALUE", "'" .. said.keep.value .. "' is not a number of generations",
         "write 1 to 1000")
   elseif said.from and said.from.value:find("/", 1, true) then
      check_uri(said.from.value_at, said.from.value, false)
   elseif said.from and said.from.value ~= "none" and not is_count(said.from, 999999999) then
      refuse(said.from.value_at, "E-DIR-VALUE", "'" .. said.from.value .. "' is not a generation",
         "write a number that 'forebay job generations' shows, none, or the URL of another run")
   end
   local place = arguments[2].value:gsub("/+$", "")
   if contains(all.destinations, place) and contains(all.destinations, place .. "/") then
      refuse(at, "E-DIR-DUPLICATE", "two outputs go to '" .. place .. "'", "give each its own destination")
   end
   local own = arguments[1].value:gsub("/+$", "") .. "/"
   local overlaps = own:sub(-2) == ":/"
   for _, other in pairs(all.checkpoints) do
      overlaps = overlaps or starts_with(other, own) or starts_with(own, other)
   end
   if overlaps then
      refuse(at, "E-DIR-VALUE", "a checkpoint needs a directory of its own", "name one as in work:ckpt/")
   end
   all.checkpoints[arguments[1]] = own
   if not place:gsub("%%%%", ""):find("%%[aj]") then all.shared_place = place end
end

function add.use(all, at, _, said)
   if not said.workspace then
      refuse(at, "E-DIR-ARGUMENT", "'use' has no workspace=", "write it as in '" .. by_name(VERBS, "use").example .. "'")
   end
   local name = said.workspace.value
   for _, other in ipairs(all.workspaces) do
      if env_name(other) == env_name(name) then refuse_duplicate(at, "workspace", name, other, "workspace=") end
   end
   if said.owner and said.group then
      refuse(at, "E-DIR-DUPLICATE", "'use' has both owner= and group=", "keep one of them")
   end
   all.workspaces[#all.workspaces + 1] = name
end

function add.opt(all, _, _, said, words)
   for i = 2, #words do
      local key = words[i].key
      if all.options[key] then
         refuse(words[i].at, "E-DIR-DUPLICATE", "'" .. key .. "=' is given twice", "keep one of them")
      end
      all.options[key] = said[key].value
   end
end

-- Parses all directives of a job, and raises the first error.
local function read_directives(script, option)
   local scanned = { bytes = 0 }
   scan_script(scanned, script)
   local from_script = #scanned
   scan_text(scanned, option, 0, 1)
   local all = { scratch = {}, inputs = {}, destinations = {}, paths = {}, workspaces = {}, options = {} }
   all.checkpoints = {}
   for _, words in ipairs(scanned) do
      local verb, arguments, said = check_statement(words)
      add[verb.name](all, words[1].at, arguments, said, words)
   end
   if #all.scratch == 0 and (all.options.tmpdir == "yes" or all.options.chdir == "yes" or next(all.checkpoints)) then
      all.scratch[1] = DEFAULT_SCRATCH
   end
   for _, path in ipairs(all.paths) do
      local scratch = path.value:match("^[^:]*")
      local is_workspace = not all.checkpoints[path] and contains(all.workspaces, scratch)
      -- "out:" is all of $FOREBAY_OUT, which every job has.
      if path.value ~= "out:" and not is_workspace and not contains(all.scratch, scratch) then
         refuse(path.value_at, "E-DIR-NAME", "'" .. path.value .. "' refers to an undeclared scratch directory",
            "add '#FOREBAY scratch name=" .. scratch .. "'")
      end
   end
   all.statements = scanned
   all.option_statements = {}
   for i = from_script + 1, #scanned do all.option_statements[i - from_script] = scanned[i].raw end
   return all
end
